// Package adminapi is the HTTP client of a node's admin endpoint.
package adminapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/vfs"
)

const (
	NodeTimeout      = 2 * time.Second // for one poll of a node, which may itself wait for other nodes
	maxResponseBytes = 64 << 20        // size limit of one response, in bytes
)

// AccessConfig holds the credentials for admin endpoints. The zero value uses plain HTTP without a token.
type AccessConfig struct {
	TLS   *tls.Config            // nil for plain HTTP
	Token func() (string, error) // called for each request, because the token may change; nil for none
	Dial  host.DialFunc          // nil for TCP
	// FS has the data directories of this host's nodes, whose keys admit to their endpoints. It may be nil.
	FS vfs.FS
	// IsForeign reports whether an endpoint may belong to another cluster, and so gets no token. It may be nil.
	IsForeign func(address string) bool
	// ServerNames has the name in the certificate of an endpoint, by its address, if that is not the address's host.
	ServerNames map[string]string
}

// dial opens a connection. It has a timeout of its own, because net/http lets a dial outlive its request.
func (a AccessConfig) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, NodeTimeout)
	defer cancel()
	if a.Dial == nil {
		return (&net.Dialer{}).DialContext(ctx, network, address)
	}
	return a.Dial(ctx, network, address)
}

// Client sends requests to one node's admin endpoint.
type Client struct {
	Address string
	access  AccessConfig
	client  *http.Client
	proof   atomic.Pointer[keyProof] // nil unless the endpoint has asked for its key
}

// New returns a client of the admin endpoint at HOST:PORT.
func New(address string, access AccessConfig) *Client {
	h := &Client{Address: address, access: access}
	transport := &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			return access.dial(ctx, network, h.pinAddress(address))
		},
		MaxIdleConnsPerHost: 8,
		IdleConnTimeout:     time.Minute,
		TLSClientConfig:     access.TLS,
	}
	if name := access.ServerNames[address]; name != "" && access.TLS != nil {
		transport.TLSClientConfig = access.TLS.Clone()
		transport.TLSClientConfig.ServerName = name
	}
	// Do not follow redirects: the token must go only to this address.
	noRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	h.client = &http.Client{Transport: transport, CheckRedirect: noRedirect}
	return h
}

// Close closes the idle connections, and each other connection when its request has ended.
func (h *Client) Close() { h.client.CloseIdleConnections() }

// ErrNotYet is returned for a path that is unavailable while the node is recovering.
var ErrNotYet = errors.New("not available during startup")

const jsonPrefix = "/admin/v1/"

// Read returns the response body for a path outside the JSON API. The error describes the failure for a user.
func (h *Client) Read(ctx context.Context, path string, q url.Values) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, NodeTimeout)
	defer cancel()
	body, err := h.read(ctx, path, q)
	if err != nil {
		text, _ := DescribeError(err)
		return nil, errors.New(text)
	}
	return body, nil
}

// Get requests a route of the JSON API, and decodes its data into value.
func (h *Client) Get(ctx context.Context, kind string, q url.Values, value any) error {
	query := url.Values{"sampled": {"true"}} // so that polling costs a large node little
	maps.Copy(query, q)
	body, err := h.read(ctx, jsonPrefix+kind, query)
	if err != nil {
		return err
	}
	return h.decode(body, value)
}

// read returns the response body for a path.
func (h *Client) read(ctx context.Context, path string, q url.Values) ([]byte, error) {
	resp, body, err := h.send(ctx, http.MethodGet, path, q, nil, http.Header{})
	if err == nil {
		err = h.checkStatus(resp, body)
	}
	return body, err
}

// send makes a request, and reads the body of its response. It repeats the request if the node asks for its key.
func (h *Client) send(
	ctx context.Context, method, path string, q url.Values, content []byte, header http.Header,
) (resp *http.Response, body []byte, err error) {
	var endpoint net.Addr
	trace := &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) { endpoint = c.Conn.RemoteAddr() }}
	withProof := func(proof string) http.Header {
		all := header.Clone()
		if proof != "" {
			all.Set(adminv1.KeyProofHeader, proof)
		}
		return all
	}
	resp, body, err = h.sendOnce(httptrace.WithClientTrace(ctx, trace), method, path, q, content,
		withProof(h.currentProof()))
	if err != nil {
		h.proof.Store(nil) // the node may have moved to another address
		return resp, body, err
	}
	if h.access.FS == nil || resp.StatusCode != http.StatusForbidden || resp.Header.Get(adminv1.KeyFileHeader) == "" {
		return resp, body, nil
	}
	return h.sendOnce(ctx, method, path, q, content, withProof(h.respondToChallenge(resp.Header, endpoint)))
}

func (h *Client) sendOnce(
	ctx context.Context, method, path string, q url.Values, content []byte, header http.Header,
) (resp *http.Response, body []byte, err error) {
	target := url.URL{Scheme: "http", Host: h.Address, Path: path, RawQuery: q.Encode()}
	if h.access.TLS != nil {
		target.Scheme = "https"
	}
	req, err := http.NewRequestWithContext(ctx, method, target.String(), bytes.NewReader(content))
	if err != nil {
		return nil, nil, err
	}
	req.Header = header
	if h.access.Token != nil && (h.access.IsForeign == nil || !h.access.IsForeign(h.Address)) {
		token, err := h.access.Token()
		if err != nil {
			return nil, nil, err
		}
		req.Header.Set("Authorization", "Bearer "+token)
	}
	if resp, err = h.client.Do(req); err != nil {
		return nil, nil, err
	}
	body, err = io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	return resp, body, errors.Join(err, resp.Body.Close())
}

// errUnknownPath is the status of a path that the node's release lacks.
var errUnknownPath = errors.New("404 Not Found")

// checkStatus returns the error that the status of a response stands for.
func (h *Client) checkStatus(resp *http.Response, body []byte) error {
	status := errors.New(resp.Status)
	switch {
	case resp.StatusCode == http.StatusOK:
		return nil
	case resp.StatusCode == http.StatusServiceUnavailable:
		return ErrNotYet
	case resp.StatusCode == http.StatusUnauthorized && h.access.Token == nil:
		return deniedError("it requires a token: pass a file that contains it with --admin-token-file")
	case resp.StatusCode == http.StatusUnauthorized && resp.Request.Header.Get("Authorization") == "":
		return ErrTokenWithheld
	case resp.StatusCode == http.StatusForbidden:
		return deniedError(fmt.Sprintf("it denies access: %.300s", advice.Escape(strings.TrimSpace(string(body)))))
	case resp.StatusCode == http.StatusUnauthorized:
		return deniedError("it rejected the token: compare the file with the node's chronik.admin.token.file")
	case resp.StatusCode == http.StatusBadRequest && h.access.TLS == nil &&
		strings.Contains(string(body), "HTTPS server"):
		return deniedError("it uses HTTPS: use https://" + h.Address)
	case resp.StatusCode == http.StatusNotFound:
		status = errUnknownPath
	}
	return fmt.Errorf("%s: %w: %s", strings.TrimPrefix(resp.Request.URL.Path, jsonPrefix), status,
		strings.TrimSpace(string(body[:min(len(body), 200)])))
}

// deniedError is an HTTP response that rejects the client's token or protocol. Its text includes the remedy.
type deniedError string

// ErrTokenWithheld is the error of an endpoint that requires the token, and for which AccessConfig.IsForeign is true.
const ErrTokenWithheld = deniedError("it requires a token, but may belong to another cluster: if it belongs to this one, name it with --admin")

func (e deniedError) Error() string { return string(e) }

// DescribeError returns a short description of a failed request, and whether its authentication has failed.
func DescribeError(err error) (text string, denied bool) {
	var op *net.OpError
	var unknown x509.UnknownAuthorityError
	var name x509.HostnameError
	var invalid x509.CertificateInvalidError
	var rejection deniedError
	switch {
	case err == nil:
		return "no response", false
	case errors.Is(err, context.DeadlineExceeded):
		return "no response within 2 s", false
	case errors.As(err, &op) && op.Op == "dial":
		return strings.TrimPrefix(op.Err.Error(), "connect: "), false
	case errors.As(err, &rejection):
		return err.Error(), true
	case errors.As(err, &unknown):
		return "it presented a certificate from an unknown CA: pass the CA's certificate with --admin-ca", true
	case errors.As(err, &name):
		return "it presented a certificate for a different host: " + strings.TrimPrefix(name.Error(), "x509: "), true
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return fmt.Sprintf("it presented a certificate that is valid from %s to %s: renew the node's certificate, or "+
			"correct the local clock", invalid.Cert.NotBefore.Format(time.RFC3339),
			invalid.Cert.NotAfter.Format(time.RFC3339)), true
	case errors.As(err, &invalid):
		return "it presented an invalid certificate: " + strings.TrimPrefix(invalid.Error(), "x509: "), true
	case errors.As(err, &op) && op.Op == "remote error" && strings.Contains(op.Err.Error(), "certificate"):
		return fmt.Sprintf("it requires a trusted client certificate (%v): pass a properties file that sets "+
			"ssl.keystore.location with --command-config", op.Err), true
	case strings.Contains(err.Error(), "HTTP response to HTTPS client"):
		return "it uses plain HTTP: use HOST:PORT without https://", true
	}
	var u *url.Error
	if errors.As(err, &u) {
		return u.Err.Error(), false
	}
	return err.Error(), false
}

// decode decodes the data of a response.
func (h *Client) decode(body []byte, value any) error {
	var e struct {
		Kind string
		Data json.RawMessage
	}
	if err := json.Unmarshal(body, &e); err != nil || !strings.HasPrefix(e.Kind, "chronik/") {
		return fmt.Errorf("%s is not a chronik admin endpoint", h.Address)
	}
	return json.Unmarshal(e.Data, value)
}
