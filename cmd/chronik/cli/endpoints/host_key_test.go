package endpoints

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"chronik.dev/chronik/broker/admin"
	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/client/adminapi"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// A secured endpoint admits the command that reads its key. Neither the same user without the key nor a relay gets in,
// and a relay sees no proof.
func TestHostKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), datadir.AdminKeyFile)
	server := admin.New(admin.Options{Callers: &admin.Callers{Key: admin.NewHostKey(vfs.OS, path)}})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Shutdown(context.Background()) })
	address := l.Addr().String()
	read := func(address string, fsys vfs.FS) error {
		client := adminapi.New(address, adminapi.AccessConfig{FS: fsys})
		defer client.Close()
		return client.Get(t.Context(), "overview", nil, &adminv1.Overview{})
	}
	expectDenial := func(who string, err error) {
		t.Helper()
		if _, isDenied := adminapi.DescribeError(err); !isDenied || !strings.Contains(err.Error(), "with sudo") {
			t.Errorf("%s got %v, want a denial with the next step", who, err)
		}
	}

	// The node writes the key again if it has been removed or overwritten.
	for range 2 {
		if err := read(address, vfs.OS); err != nil {
			t.Fatalf("a command that can read the key got %v, want the overview", err)
		}
		if info, err := os.Stat(path); err != nil || info.Mode().Perm()&0o037 != 0 {
			t.Fatalf("the key's file is %v (%v), want one that only its owner can read", info, err)
		}
		if err := os.WriteFile(path, []byte("outdated"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	expectDenial("the node's user without a proof", read(address, nil))
	expectDenial("a command that cannot read the key", read(address, vfstest.NewMem(1)))

	var mu sync.Mutex
	var relayed []string
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	relay := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		relayed = append(relayed, r.Header.Get(adminv1.KeyProofHeader))
		mu.Unlock()
		proxy.ServeHTTP(w, r)
	}))
	expectDenial("a command behind a relay", read(relay.Listener.Addr().String(), vfs.OS))
	relay.Close()
	if got := strings.Join(relayed, ","); got != adminv1.AskForKey+"," {
		t.Errorf("the relay has seen the proofs %q, want only the question and a request without one", got)
	}

	// What the node tells every caller is not a proof.
	proof := adminv1.AskForKey
	for range 2 {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/metrics", nil)
		req.Header.Set(adminv1.KeyProofHeader, proof)
		resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusForbidden {
			t.Errorf("a request with the proof %q got the status %d, want 403", proof, resp.StatusCode)
		}
		proof = resp.Header.Get(adminv1.KeyProofHeader)
	}

	if err := server.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Errorf("after the shutdown, the key's file yields %v, want it removed", err)
	}
}
