package peer

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/internal/textfile"
	"chronik.dev/chronik/internal/userfile"
	"chronik.dev/chronik/internal/vfs"
)

// TLSFiles are the PEM files of chronik.peer.tls.cert, .key and .ca.
type TLSFiles struct {
	Cert string // this node's certificate, followed by any intermediate certificates
	Key  string // the certificate's private key, without a passphrase
	CA   string // one or more CAs; any holder of a certificate from them is accepted as a node
}

// TLS is the mutual TLS 1.3 configuration of the peer port. A nil *TLS means plaintext. Names in certificates are not
// checked, because the peer handshake identifies the node.
//
// The files are read again for every connection, so a new certificate needs no restart. While they are inconsistent,
// for example when only one of them has been replaced yet, the previous ones stay in use.
type TLS struct {
	Optional bool // allows plaintext with nodes that have no TLS; set it before use

	files  TLSFiles
	logger *slog.Logger
	now    func() time.Time

	mu              sync.Mutex
	contents        [3]string // contents of the three files that are in use
	state           *tlsState
	lastReloadError string // the last reload error that was logged
}

// tlsState is the configuration that was built from one version of the files.
type tlsState struct {
	server, client *tls.Config
	leaf           *x509.Certificate
	firstToExpire  *x509.Certificate // see verifyChain
}

// LoadTLS reads the files. It rejects a certificate that other nodes would reject.
func LoadTLS(files TLSFiles, logger *slog.Logger) (*TLS, error) {
	return loadTLS(files, logger, time.Now)
}

// LoadConfiguredTLS is LoadTLS with the settings of a node. It returns nil if they have no certificate.
func LoadConfiguredTLS(settings *config.Config, logger *slog.Logger) (*TLS, error) {
	cert, key, ca := settings.PeerTLS()
	if cert == "" {
		return nil, nil
	}
	t, err := LoadTLS(TLSFiles{Cert: cert, Key: key, CA: ca}, logger)
	if err != nil {
		return nil, err
	}
	t.Optional = !settings.PeerTLSRequired()
	return t, nil
}

func loadTLS(files TLSFiles, logger *slog.Logger, now func() time.Time) (*TLS, error) {
	t := &TLS{files: files, logger: logger, now: now}
	if err := t.reloadLocked(); err != nil {
		return nil, err
	}
	return t, nil
}

// currentState reloads the files if they have changed, and returns the configuration to use.
func (t *TLS) currentState() *tlsState {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.reloadLocked(); err == nil {
		t.lastReloadError = ""
	} else if text := err.Error(); text != t.lastReloadError {
		t.lastReloadError = text
		t.logger.Warn("could not reload the peer certificate; keeping the previous one", "valid_until",
			t.state.leaf.NotAfter, "error", err)
	}
	return t.state
}

// FirstToExpire returns the subject of this node's certificate, and the certificate whose expiry ends its validity.
func (t *TLS) FirstToExpire() (subject string, first *x509.Certificate) {
	state := t.currentState()
	return state.leaf.Subject.String(), state.firstToExpire
}

// reloadLocked reads the files, and switches to them if they have changed and are valid.
func (t *TLS) reloadLocked() error {
	var texts [3]string
	for i, path := range [...]string{t.files.Cert, t.files.Key, t.files.CA} {
		key := "chronik.peer.tls." + [...]string{"cert", "key", "ca"}[i]
		text, err := userfile.Credentials.ReadRegular(vfs.OS, path)
		if err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
		if text, err = textfile.NormalizePEM(text); err != nil {
			return fmt.Errorf("%s: %s: %w", key, path, err)
		}
		texts[i] = string(text)
	}
	if t.state != nil && texts == t.contents {
		return nil
	}
	state, err := t.parseFiles([]byte(texts[0]), []byte(texts[1]), []byte(texts[2]))
	if err != nil {
		return err
	}
	t.contents, t.state = texts, state
	t.logger.Info("loaded the peer certificate", "file", t.files.Cert, "subject", state.leaf.Subject.String(),
		"valid_until", state.leaf.NotAfter)
	return nil
}

// parseFiles checks that certificate, key and CA belong together, and builds the TLS configurations.
func (t *TLS) parseFiles(cert, key, ca []byte) (*tlsState, error) {
	if bytes.Contains(key, []byte("ENCRYPTED")) {
		return nil, fmt.Errorf("chronik.peer.tls.key: %s has a passphrase, which is not supported; write the key "+
			"without one (openssl pkey)", t.files.Key)
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf(
			"chronik.peer.tls.cert %s with chronik.peer.tls.key %s: %w; provide a certificate and its key in PEM",
			t.files.Cert, t.files.Key, err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("chronik.peer.tls.ca: %s has no certificate in PEM; provide the certificate of the CA "+
			"that signs the node certificates", t.files.CA)
	}
	chain := make([]*x509.Certificate, len(pair.Certificate))
	for i, der := range pair.Certificate {
		if chain[i], err = x509.ParseCertificate(der); err != nil {
			return nil, fmt.Errorf("chronik.peer.tls.cert: %s: certificate %d: %w", t.files.Cert, i+1, err)
		}
	}
	var first *x509.Certificate
	// A node is both a TLS server and a TLS client.
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if first, err = t.verifyChain(chain, roots, usage); err != nil {
			return nil, fmt.Errorf("chronik.peer.tls.cert: %s would be rejected by other nodes: %w", t.files.Cert, err)
		}
	}
	server := &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert,
		ClientCAs: roots, Time: t.now,
		// Every connection must present its certificate again.
		SessionTicketsDisabled: true,
		// Small initial records only help short connections on slow links.
		DynamicRecordSizingDisabled: true,
	}
	// Both sides demand the certificate of a server. ClientAuth alone would admit that of a Kafka client, if the same
	// CA has signed it.
	server.VerifyConnection = func(s tls.ConnectionState) error {
		_, err := t.verifyChain(s.PeerCertificates, roots, x509.ExtKeyUsageServerAuth)
		return err
	}
	client := server.Clone()
	// Present the certificate even to a server with another CA, so that the server can report the mismatch.
	client.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	// This skips the check of host names. VerifyConnection verifies the chain.
	client.InsecureSkipVerify = true
	return &tlsState{server: server, client: client, leaf: chain[0], firstToExpire: first}, nil
}

// verifyChain verifies a certificate and its intermediates against the CAs. It returns the certificate that expires
// first in the longest-lived valid chain.
func (t *TLS) verifyChain(
	chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage,
) (limiting *x509.Certificate, err error) {
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	chains, err := chain[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, CurrentTime: t.now(), KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return nil, t.describeVerifyError(chain[0], err)
	}
	// A chain is valid until its first certificate expires, and one valid chain is enough.
	for _, verified := range chains {
		byExpiry := func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
		first := slices.MinFunc(verified, byExpiry)
		if limiting == nil || first.NotAfter.After(limiting.NotAfter) {
			limiting = first
		}
	}
	return limiting, nil
}

// ErrOutsideValidity matches the error for a certificate that has expired, or is not valid yet.
var ErrOutsideValidity = errors.New("the certificate is not valid at this time")

// certificateError is the reason for rejecting a certificate.
type certificateError struct {
	subject, reason   string
	isOutsideValidity bool
}

// Is implements errors.Is.
func (e *certificateError) Is(target error) bool {
	return target == ErrOutsideValidity && e.isOutsideValidity
}

// Error returns a message that does not include the current time, so that repeated log lines can be suppressed.
func (e *certificateError) Error() string {
	return fmt.Sprintf("certificate %.200q %s", e.subject, e.reason)
}

func (t *TLS) describeVerifyError(c *x509.Certificate, err error) error {
	e := &certificateError{subject: c.Subject.String(), reason: "is not valid: " + err.Error()}
	var invalid x509.CertificateInvalidError
	var unknown x509.UnknownAuthorityError
	e.isOutsideValidity = errors.As(err, &invalid) && invalid.Reason == x509.Expired
	switch {
	case e.isOutsideValidity && t.now().Before(invalid.Cert.NotBefore):
		e.reason = fmt.Sprintf("is not valid until %s; is the clock correct?",
			invalid.Cert.NotBefore.Format(time.RFC3339))
	case e.isOutsideValidity:
		e.reason = fmt.Sprintf("expired at %s; renew it", invalid.Cert.NotAfter.Format(time.RFC3339))
	case errors.As(err, &invalid) && invalid.Reason == x509.IncompatibleUsage:
		e.reason = "is not valid for both TLS servers and TLS clients, as a node needs; issue it with serverAuth and " +
			"clientAuth"
	case errors.As(err, &unknown):
		e.reason = fmt.Sprintf("is not signed by a CA in %s", t.files.CA)
	}
	return e
}

// acceptedByte is the first byte that a server sends after the TLS handshake. In TLS 1.3, the client's handshake
// completes before the server has checked the client's certificate, so the client waits for this byte.
const acceptedByte = '+'

// tlsConn is a TLS connection between nodes.
type tlsConn struct{ *tls.Conn }

// Close closes the socket without sending a close_notify alert, which could block if the other node does not read.
// Frames and gRPC both carry lengths, so truncation is detected without the alert.
func (c tlsConn) Close() error { return c.NetConn().Close() }

// clientHandshake starts TLS on an outgoing connection. If t is nil, it returns c.
func (t *TLS) clientHandshake(c net.Conn) (net.Conn, error) {
	if t == nil {
		return c, nil
	}
	state := t.currentState()
	s := tlsConn{tls.Client(c, state.client)}
	err := s.Handshake()
	if err == nil {
		// Wait for acceptedByte. If the server rejects this node's certificate, the read returns its alert instead.
		_, err = io.ReadFull(s, make([]byte, 1))
	}
	if err != nil {
		return nil, t.describeHandshakeError(state, err)
	}
	return s, nil
}

// serverHandshake starts TLS on an incoming connection.
func (t *TLS) serverHandshake(c net.Conn) (net.Conn, error) {
	state := t.currentState()
	s := tlsConn{tls.Server(c, state.server)}
	err := s.Handshake()
	if err == nil {
		_, err = s.Write([]byte{acceptedByte})
	}
	if err != nil {
		return nil, t.describeHandshakeError(state, err)
	}
	return s, nil
}

// errPeerPlaintext is the result of a TLS handshake with a node that has no TLS.
var errPeerPlaintext = errors.New(
	"the other side uses plaintext, and this node requires TLS: set chronik.peer.tls.cert, .key and .ca there too")

// shouldRetryPlaintext reports whether a connection that failed with err should be retried without TLS.
func (t *TLS) shouldRetryPlaintext(err error) bool {
	return t != nil && t.Optional && errors.Is(err, errPeerPlaintext)
}

// describeHandshakeError turns a TLS handshake error into one that tells the operator what to check.
func (t *TLS) describeHandshakeError(state *tlsState, err error) error {
	var own *certificateError
	var refused *tls.CertificateVerificationError
	var plain tls.RecordHeaderError
	var alert *net.OpError
	switch {
	case errors.As(err, &own):
		return fmt.Errorf("the other node's %w", own)
	case errors.As(err, &refused):
		return fmt.Errorf("the other node's %w", t.describeVerifyError(refused.UnverifiedCertificates[0], refused.Err))
	case errors.As(err, &plain):
		return errPeerPlaintext
	case errors.As(err, &alert) && alert.Op == "remote error":
		return fmt.Errorf("%w (%w); this node presents %s, issued by %.200q, "+
			"valid until %s: is that CA in the other node's chronik.peer.tls.ca?", errRejectedThere,
			alert.Err, t.files.Cert, state.leaf.Issuer.String(), state.leaf.NotAfter.Format(time.RFC3339))
	case errors.Is(err, io.EOF):
		return errors.New("the other side closed the connection during the TLS handshake; is it a chronik node with " +
			"chronik.peer.tls.cert, .key and .ca?")
	}
	return fmt.Errorf("TLS handshake: %w", err)
}

// IsCertificateRejected reports whether a connection has failed because one side does not accept the other's
// certificate. The other node is then running.
func IsCertificateRejected(err error) bool {
	_, isRejectedHere := errors.AsType[*certificateError](err)
	return isRejectedHere || errors.Is(err, errRejectedThere)
}

var errRejectedThere = errors.New("the other node rejected the TLS handshake")
