package dial

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
)

const maxResponseBytes = 1 << 20 // in bytes; the responses read here are small

// roundTrip sends one request and reads its response. version must not be a flexible version (one with tagged fields);
// the requests that precede authentication do not need one.
func roundTrip(c net.Conn, req kmsg.Request, version int16, resp kmsg.Response) error {
	req.SetVersion(version)
	resp.SetVersion(version)
	frame := kmsg.NewRequestFormatter(kmsg.FormatterClientID("chronik")).AppendRequest(nil, req, 0)
	if _, err := c.Write(frame); err != nil {
		return err
	}
	var head [8]byte // length and correlation ID
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n < 4 || n > maxResponseBytes {
		return errNotKafka
	}
	body := make([]byte, n-4)
	if _, err := io.ReadFull(c, body); err != nil {
		return err
	}
	return resp.ReadFrom(body)
}

var errNotKafka = errors.New("the response is not in the Kafka protocol")

// authenticate performs the SASL handshake and exchange, which must precede all other requests.
func authenticate(ctx context.Context, c net.Conn, m sasl.Mechanism, address string) error {
	if err := c.SetDeadline(time.Now().Add(connectTimeout)); err != nil {
		return err
	}
	handshake, handshakeResp := kmsg.NewPtrSASLHandshakeRequest(), kmsg.NewPtrSASLHandshakeResponse()
	handshake.Mechanism = m.Name()
	if err := roundTrip(c, handshake, 1, handshakeResp); err != nil {
		return err
	}
	if err := kerr.ErrorForCode(handshakeResp.ErrorCode); err != nil {
		return err
	}
	session, message, err := m.Authenticate(ctx, address)
	if err != nil {
		return err
	}
	// A mechanism can be done and still have a final message to send.
	for done := false; !done || len(message) > 0; {
		req, resp := kmsg.NewPtrSASLAuthenticateRequest(), kmsg.NewPtrSASLAuthenticateResponse()
		req.SASLAuthBytes = message
		if err := roundTrip(c, req, 1, resp); err != nil {
			return err
		}
		if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
			if resp.ErrorMessage != nil {
				err = fmt.Errorf("%w: %s", err, *resp.ErrorMessage)
			}
			return err
		}
		message = nil
		if !done {
			if done, message, err = session.Challenge(resp.SASLAuthBytes); err != nil {
				return err
			}
		}
	}
	return c.SetDeadline(time.Time{})
}
