package adminv1

import (
	"net"
	"net/netip"
)

// A secured node without a token admits a caller that can read a key in its data directory. The key is never sent.
//
//  1. The caller sends KeyProofHeader with the value AskForKey.
//  2. The node rejects the request. KeyFileHeader has the key's path, escaped as in a query, and KeyProofHeader has the
//     NodeProof.
//  3. The caller reads the key. If the NodeProof is valid, it sends the CallerProof with its further requests.
//
// Both proofs cover the address at which the connection ends. Through a relay or at another program's port, the two
// sides see different addresses, so the caller sends no proof.
const (
	KeyProofHeader = "Chronik-Key-Proof"
	KeyFileHeader  = "Chronik-Key-File"
	AskForKey      = "ask"
)

// NodeProof returns what shows that the endpoint at an address has a key.
func NodeProof(key []byte, endpoint net.Addr) string { return proveAddress(key, "node ", endpoint) }

// CallerProof returns what shows that a caller of the endpoint at an address can read its key.
func CallerProof(key []byte, endpoint net.Addr) string { return proveAddress(key, "caller ", endpoint) }

func proveAddress(key []byte, role string, endpoint net.Addr) string {
	text := endpoint.String()
	if parsed, err := netip.ParseAddrPort(text); err == nil {
		text = netip.AddrPortFrom(parsed.Addr().Unmap().WithZone(""), parsed.Port()).String()
	}
	return Proof(key, []byte(role+text))
}
