package broker

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
)

// reservedPorts keeps parallel tests from choosing the port of a node that is down.
var reservedPorts sync.Map

// reserve finds an address for each node.
func reserve(t *testing.T, ids ...int32) *members {
	m := &members{t: t, at: map[int32]string{}, nodes: map[int32]*member{}}
	var all []string
	var reserved []net.Listener
	for _, id := range ids {
		var l net.Listener
		err := errors.New("not tried")
		// The range is below the ephemeral ports, because a node needs its port again after a restart.
		for try := 0; err != nil && try < 100; try++ {
			port := 25000 + rand.IntN(3500)
			if _, taken := reservedPorts.LoadOrStore(port, true); !taken {
				t.Cleanup(func() { reservedPorts.Delete(port) })
				l, err = net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		m.at[id] = l.Addr().String()
		all = append(all, m.at[id])
		reserved = append(reserved, l) // until all addresses are known, and differ
	}
	for _, l := range reserved {
		_ = l.Close()
	}
	m.peers = strings.Join(all, ",")
	t.Cleanup(func() {
		for _, id := range ids {
			m.cut(id)
		}
	})
	return m
}
