package broker

import (
	"context"
	"sync"
	"time"

	"chronik.dev/chronik/broker/cluster/peer"
)

// identifyTimeout limits one round of queries.
const identifyTimeout = 5 * time.Second

// identityResponse is the identity that a peer has reported, or the error of the query.
type identityResponse struct {
	address string
	peer.Identity
	err error
}

// queryIdentities queries the identity at each address, concurrently.
func queryIdentities(ctx context.Context, addresses []string, tls *peer.TLS) []identityResponse {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	responses := make([]identityResponse, len(addresses))
	var wg sync.WaitGroup
	for i, address := range addresses {
		wg.Go(func() {
			id, err := peer.Identify(ctx, address, tls)
			responses[i] = identityResponse{address, id, err}
		})
	}
	wg.Wait()
	return responses
}
