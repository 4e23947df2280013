package adminapi

import (
	"cmp"
	"crypto/hmac"
	"net"
	"net/http"
	"net/url"
	"path/filepath"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/userfile"
)

// keyProof is the proof that this user can read the key of the node at an IP address and port.
type keyProof struct{ text, address string }

// currentProof returns the value of adminv1.KeyProofHeader for the next request, or "" for none.
func (h *Client) currentProof() string {
	if p := h.proof.Load(); p != nil {
		return p.text
	} else if h.access.FS != nil {
		return adminv1.AskForKey
	}
	return ""
}

// pinAddress returns the address to connect to. A name may resolve to another host later, which must not get the proof.
func (h *Client) pinAddress(address string) string {
	return cmp.Or(h.proof.Load(), &keyProof{address: address}).address
}

// respondToChallenge returns the proof for a rejection that came from an address, and keeps it for later requests. It
// returns "" unless this user can read a key that the endpoint has proved to be its own.
func (h *Client) respondToChallenge(header http.Header, endpoint net.Addr) string {
	h.proof.Store(nil)
	path, err := url.QueryUnescape(header.Get(adminv1.KeyFileHeader))
	if err != nil || endpoint == nil || filepath.Base(path) != datadir.AdminKeyFile {
		return ""
	}
	key, err := userfile.AdminToken.ReadRegular(h.access.FS, path)
	if err != nil || !hmac.Equal([]byte(header.Get(adminv1.KeyProofHeader)), []byte(adminv1.NodeProof(key, endpoint))) {
		return ""
	}
	proof := &keyProof{text: adminv1.CallerProof(key, endpoint), address: endpoint.String()}
	h.proof.Store(proof)
	return proof.text
}
