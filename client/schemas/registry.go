package schemas

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/sr"

	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/internal/exit"
)

// requestTimeout limits a request to one URL of a registry.
const requestTimeout = 5 * time.Second

// storedSchema is a schema as a registry returns it, and as it writes it to its topic.
type storedSchema struct {
	ID
	Subject    string               `json:"subject"`
	Version    int                  `json:"version"`
	Text       string               `json:"schema"`
	Type       string               `json:"schemaType"`
	References []sr.SchemaReference `json:"references"`
}

func (s *storedSchema) schema() sr.Schema {
	kind := sr.TypeAvro

	switch s.Type {
	case "PROTOBUF":
		kind = sr.TypeProtobuf
	case "JSON":
		kind = sr.TypeJSON
	}
	return sr.Schema{Schema: s.Text, Type: kind, References: s.References}
}

type registrySource struct {
	registry *dial.Registry
	client   *sr.Client
}

// NewRegistrySource returns the source for a registry with Confluent's API.
func NewRegistrySource(registry *dial.Registry) (Source, error) {
	client, err := sr.NewClient(sr.URLs(registry.URLs...), sr.UserAgent("chronik"),
		sr.HTTPClient(&http.Client{Transport: limitedTransport{registry}, Timeout: requestTimeout}))
	return &registrySource{registry, client}, err
}

// limitedTransport limits the size of responses, which the client library reads in full.
type limitedTransport struct{ http.RoundTripper }

func (t limitedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(req)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, 2*maxSchemaBytes) // JSON escapes the quotes of a schema
	}
	return resp, err
}

func (s *registrySource) String() string {
	return "the schema registry at " + strings.Join(s.registry.URLs, ",")
}

func (s *registrySource) byID(ctx context.Context, id ID) (sr.Schema, error) {
	if id.GUID != "" {
		return s.get(ctx, "/schemas/guids/"+id.GUID)
	}
	return s.get(ctx, "/schemas/ids/"+id.String())
}

func (s *registrySource) byVersion(ctx context.Context, v version) (sr.Schema, error) {
	// Old records still need a version that has been soft-deleted.
	return s.get(sr.WithParams(ctx, sr.ShowDeleted),
		"/subjects/"+url.PathEscape(v.subject)+"/versions/"+strconv.Itoa(v.number))
}

func (s *registrySource) get(ctx context.Context, path string) (sr.Schema, error) {
	var body []byte
	if err := s.client.Do(ctx, http.MethodGet, path, nil, &body); err != nil {
		return sr.Schema{}, s.explain(err)
	}
	var stored storedSchema
	if json.Unmarshal(body, &stored) != nil || stored.Text == "" {
		return sr.Schema{}, exit.Errorf(exit.Failed, "%s responded with something other than a schema; %s", s, checkURL)
	}
	return stored.schema(), nil
}

const (
	checkURL = "check its URL, which must end before /schemas or /subjects, and for Apicurio includes " +
		"/apis/ccompat/VERSION"
	useTopic = "check the registry, or read its topic with --schema-topic " + DefaultTopic +
		" and without --schema-registry"
)

// explain converts the error of a request. The body of a response is not quoted, because it may echo the credentials.
func (s *registrySource) explain(err error) error {
	if r, ok := errors.AsType[*sr.ResponseError](err); ok {
		next := useTopic
		switch {
		case r.ErrorCode/100 == http.StatusNotFound:
			return errNotFound
		case r.StatusCode == http.StatusUnauthorized || r.StatusCode == http.StatusForbidden:
			return exit.Errorf(exit.Denied, "%s denied access (HTTP %d); %s", s, r.StatusCode,
				s.registry.CredentialsHint)
		case r.StatusCode <= http.StatusNotFound:
			next = checkURL
		}
		return exit.Errorf(exit.Failed, "%s responded with HTTP %d; %s", s, r.StatusCode, next)
	}
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return errHugeSchema
	}
	if invalid, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return exit.Errorf(exit.Denied, "%s is not trusted: %w; check the host name, and set "+
			"schema.registry.ssl.truststore.location in a client file for this address", s, invalid.Err)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return exit.Errorf(exit.Timeout, "%s did not respond within %v; %s", s, requestTimeout, useTopic)
	}
	request, _ := errors.AsType[*url.Error](err)
	request = cmp.Or(request, &url.Error{Err: err})
	return exit.Errorf(exit.Unreachable, "cannot reach %s: %w; %s", s, request.Err, suggestNextStep(request))
}

// suggestNextStep returns the advice for a request that got no HTTP response.
func suggestNextStep(request *url.Error) string {
	if _, ok := errors.AsType[tls.RecordHeaderError](request); ok || errors.Is(request, http.ErrSchemeMismatch) {
		return "that port does not use TLS, so check the port, or write http:// in the URL"
	}
	// A TLS server may close the connection when it receives plain HTTP.
	failed, ok := errors.AsType[*net.OpError](request)
	isClosed := errors.Is(request, io.EOF) || (ok && failed.Op == "read")
	if isClosed && strings.HasPrefix(request.URL, "http://") {
		return "write https:// in the URL if the registry uses TLS; otherwise " + useTopic
	}
	return useTopic
}
