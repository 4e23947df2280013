package store

import (
	"crypto/cipher"
	"sync"
	"time"
)

const (
	// headerLifetime is short, because a read with a cached header does not notice damage to the stored one.
	headerLifetime = 2 * time.Second
	maxHeaders     = 256
)

// openedHeader is the result of encrypted.openHeader.
type openedHeader struct {
	aead   cipher.AEAD
	start  int64
	readAt time.Time
}

// headerCache saves a request and a key exchange for each further range of an encrypted object.
type headerCache struct {
	mu     sync.Mutex
	byName map[string]openedHeader
}

func (c *headerCache) get(name string) (openedHeader, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h, exists := c.byName[name]
	return h, exists && time.Since(h.readAt) < headerLifetime
}

func (c *headerCache) put(name string, aead cipher.AEAD, start int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byName == nil || len(c.byName) >= maxHeaders {
		c.byName = map[string]openedHeader{}
	}
	c.byName[name] = openedHeader{aead, start, time.Now()}
}
