package mirror_test

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// proxy stands in front of one broker with a plaintext listener. It replaces the broker's address in responses by its
// own, so clients never bypass it.
type proxy struct {
	address string

	mu          sync.Mutex
	target      string // empty while the proxy is disconnected
	connections map[net.Conn]bool
	decide      func(kmsg.Key) fate
}

// fate is what the proxy does with a response.
type fate int

const (
	deliver    fate = iota
	disconnect      // closes the connection
	stall           // keeps the connection open, and delivers nothing more on it
)

func startProxy(t *testing.T, target string) *proxy {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{address: listener.Addr().String(), target: target, connections: map[net.Conn]bool{}}
	t.Cleanup(func() {
		_ = listener.Close()
		p.disconnect()
	})
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go p.serve(client)
		}
	}()
	return p
}

// connect closes all connections, and sends new ones to target.
func (p *proxy) connect(target string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = target
	for c := range p.connections {
		_ = c.Close()
	}
	clear(p.connections)
}

// disconnect closes all connections, and each new one until the next call of connect.
func (p *proxy) disconnect() { p.connect("") }

// intercept sets the function that decides the fate of each response; nil delivers all. It is called concurrently, and
// may block to delay the response.
func (p *proxy) intercept(decide func(kmsg.Key) fate) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.decide = decide
}

// hold delays the responses to some kinds of requests until release is called. held receives when one is delayed.
func (p *proxy) hold(keys ...kmsg.Key) (held <-chan struct{}, release func()) {
	released, signal := make(chan struct{}), make(chan struct{}, 1)
	p.intercept(func(key kmsg.Key) fate {
		if slices.Contains(keys, key) {
			select {
			case signal <- struct{}{}:
			default:
			}
			<-released
		}
		return deliver
	})
	return signal, sync.OnceFunc(func() {
		p.intercept(nil)
		close(released)
	})
}

func (p *proxy) serve(client net.Conn) {
	defer client.Close()
	p.mu.Lock()
	target := p.target
	p.connections[client] = true
	p.mu.Unlock()
	if target == "" {
		return
	}
	broker, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer broker.Close()
	var keys sync.Map // by correlation ID
	go func() {
		defer broker.Close()
		for frame := readFrame(client); len(frame) >= 12; frame = readFrame(client) {
			keys.Store(bigEndian.Uint32(frame[8:]), kmsg.Key(bigEndian.Uint16(frame[4:])))
			if _, err := broker.Write(frame); err != nil {
				return
			}
		}
	}()
	for frame := readFrame(broker); len(frame) >= 8; frame = readFrame(broker) {
		stored, _ := keys.LoadAndDelete(bigEndian.Uint32(frame[4:]))
		key, _ := stored.(kmsg.Key)
		switch p.fateOf(key) {
		case disconnect:
			return
		case stall:
			_, _ = io.Copy(io.Discard, broker)
			return
		}
		if _, err := client.Write(bytes.ReplaceAll(frame, endpoint(target), endpoint(p.address))); err != nil {
			return
		}
	}
}

func (p *proxy) fateOf(key kmsg.Key) fate {
	p.mu.Lock()
	decide := p.decide
	p.mu.Unlock()
	if decide == nil {
		return deliver
	}
	return decide(key)
}

// readFrame returns a request or a response with its size, or nil at the end of the connection.
func readFrame(c net.Conn) []byte {
	frame := make([]byte, 4)
	if _, err := io.ReadFull(c, frame); err != nil {
		return nil
	}
	frame = append(frame, make([]byte, bigEndian.Uint32(frame))...)
	if _, err := io.ReadFull(c, frame[4:]); err != nil {
		return nil
	}
	return frame
}

// endpoint encodes an address as every response does: the host, followed by the port.
func endpoint(address string) []byte {
	parsed := netip.MustParseAddrPort(address)
	return bigEndian.AppendUint32([]byte(parsed.Addr().String()), uint32(parsed.Port()))
}
