package store_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
)

// s3URLVariable names a bucket on a real S3 server, with its endpoint. The keys come from the environment.
const s3URLVariable = "CHRONIK_TEST_S3_URL"

func mustOpen(t *testing.T, url string, o store.Options) store.Store {
	t.Helper()
	s, err := store.Open(url, o)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func mustPut(t *testing.T, s store.Store, name string, data []byte) {
	t.Helper()
	if err := s.Put(t.Context(), name, data); err != nil {
		t.Fatal(err)
	}
}

func randomBytes(n int) []byte {
	data := make([]byte, n)
	rand.Read(data)
	return data
}

// realS3 returns a new prefix on the server of s3URLVariable, or skips the test.
func realS3(t *testing.T) store.Location {
	t.Helper()
	if os.Getenv(s3URLVariable) == "" {
		t.Skip(s3URLVariable + " is not set")
	}
	l, err := store.ParseURL(os.Getenv(s3URLVariable))
	if err != nil || l.Endpoint == "" {
		t.Fatalf("%s must be an S3 URL with an endpoint: %v", s3URLVariable, err)
	}
	l.Prefix += rand.Text() + "/"
	return l
}

// retryingPuts repeats the requests that a server answers with InternalError, including PUTs. S3 permits that answer at
// any time. SeaweedFS gives it to the requests in flight whenever it reconnects to its own filer.
type retryingPuts struct{ store.Store }

func withRetries(s store.Store) store.Store {
	return retryingPuts{store.WithRetry(s, store.Retry{Attempts: 10})}
}

func (s retryingPuts) Put(ctx context.Context, name string, data []byte) error {
	put := func(ctx context.Context) (any, error) { return nil, s.Store.Put(ctx, name, data) }
	_, err := store.Repeat(ctx, store.Retry{Attempts: 10}, nil, put)
	return err
}

// TestContract checks that all stores behave alike, with and without encryption.
func TestContract(t *testing.T) {
	// The deadline is not the subject of this test, and a loaded machine can take long for an fsync.
	patient := store.Options{Timeout: 10 * time.Minute}
	stores := map[string]func(*testing.T) store.Store{
		"memory":    func(*testing.T) store.Store { return storetest.NewMemory() },
		"directory": func(t *testing.T) store.Store { return mustOpen(t, t.TempDir(), patient) },
		"fake S3":   func(t *testing.T) store.Store { return mustOpen(t, newFakeS3(t, nil).url, patient) },
		"real S3":   func(t *testing.T) store.Store { return withRetries(mustOpen(t, realS3(t).String(), patient)) },
	}
	checks := map[string]func(*testing.T, store.Store){
		"ranges": checkRanges, "listings": checkListings, "concurrency": checkConcurrency, "clock": checkClock,
		"cancellation": checkCancellation,
	}
	for kind, open := range stores {
		for name, check := range checks {
			t.Run(kind+"/"+name, func(t *testing.T) { check(t, open(t)) })
		}
		t.Run(kind+"/encrypted ranges", func(t *testing.T) { checkRanges(t, mustEncrypt(t, open(t), newKey(t))) })
	}
}

func checkRanges(t *testing.T, s store.Store) {
	for _, size := range []int64{0, 1, store.ChunkSize, 2*store.ChunkSize + 100} {
		name, data := fmt.Sprint("packs/day/", size), randomBytes(int(size))
		reused := bytes.Clone(data)
		mustPut(t, s, name, reused)
		clear(reused)
		for _, offset := range []int64{
			0, 1, store.ChunkSize - 1, store.ChunkSize, max(size-1, 0), size, size + 3*store.ChunkSize,
		} {
			for _, length := range []int64{store.ToEnd, 0, 1, store.ChunkSize, store.ChunkSize + 1, size + 10} {
				want := data[min(offset, size):]
				if length != store.ToEnd && length < int64(len(want)) {
					want = want[:length]
				}
				if got, err := s.Get(t.Context(), name, offset, length); err != nil || !bytes.Equal(got, want) {
					t.Fatalf("size %d, offset %d, length %d: got %d bytes, %v; want %d equal bytes",
						size, offset, length, len(got), err, len(want))
				}
			}
		}
	}
	for _, name := range []string{"absent", "packs/day/absent", "packs/absent/absent"} {
		for _, length := range []int64{store.ToEnd, 0, 10} {
			if _, err := s.Get(t.Context(), name, 5, length); !errors.Is(err, store.ErrNotFound) {
				t.Errorf("Get(%s) = %v, want ErrNotFound", name, err)
			}
		}
	}
}

func expectListing(t *testing.T, s store.Store, dir string, want ...string) {
	t.Helper()
	entries, err := s.List(t.Context(), dir)
	var got []string
	for _, e := range entries {
		got = append(got, fmt.Sprint(e.Name, " ", e.Size))
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("List(%q) = %q, %v; want %q", dir, got, err, want)
	}
}

func checkListings(t *testing.T, s store.Store) {
	expectListing(t, s, "")
	// "a-1" sorts before "a/", although a file system lists the directory "a" first.
	for i, name := range []string{"b", "a/y/1", "a/x", "a-1", "a/z", "ab/1"} {
		mustPut(t, s, name, randomBytes(i+1))
	}
	expectListing(t, s, "", "a-1 4", "a/ 0", "ab/ 0", "b 1")
	expectListing(t, s, "a/", "a/x 3", "a/y/ 0", "a/z 5")
	expectListing(t, s, "absent/")
	for _, name := range []string{"a/y/1", "a/y/1", "absent/absent"} {
		if err := s.Delete(t.Context(), name); err != nil {
			t.Error(err)
		}
	}
	expectListing(t, s, "a/y/")
	if _, err := s.Get(t.Context(), "a/y/1", 0, store.ToEnd); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("Get after Delete = %v", err)
	}
	mustPut(t, s, "a/y/2", randomBytes(2))
	expectListing(t, s, "a/y/", "a/y/2 2")
}

func checkConcurrency(t *testing.T, s store.Store) {
	var wg sync.WaitGroup
	var want []string
	for i := range 8 {
		name := fmt.Sprint("packs/day/", i)
		want = append(want, name+" 1")
		wg.Go(func() {
			if err := s.Put(t.Context(), name, []byte{1}); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	expectListing(t, s, "packs/day/", want...)
}

// checkClock checks that Now and Entry.Modified come from one clock. Both may be truncated to seconds.
func checkClock(t *testing.T, s store.Store) {
	before, err1 := s.Now(t.Context())
	mustPut(t, s, "object", []byte{1})
	after, err2 := s.Now(t.Context())
	entries, err3 := s.List(t.Context(), "")
	if err := errors.Join(err1, err2, err3); err != nil || len(entries) != 1 {
		t.Fatalf("after one Put, the store lists %v with error %v; want one entry", entries, err)
	}
	if at := entries[0].Modified.Unix(); at < before.Unix()-1 || at > after.Unix()+1 {
		t.Errorf("modified at %v, which is not between %v and %v", entries[0].Modified, before, after)
	}
}

func checkCancellation(t *testing.T, s store.Store) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for op, err := range allRequests(ctx, s) {
		if op != store.ReadClock && !errors.Is(err, context.Canceled) {
			t.Errorf("%s = %v, want context.Canceled", op, err)
		}
	}
}

// allRequests sends one request of each kind, and returns their errors.
func allRequests(ctx context.Context, s store.Store) map[store.Operation]error {
	errs := map[store.Operation]error{}
	_, errs[store.Get] = s.Get(ctx, "packs/day/object", 0, store.ToEnd)
	_, errs[store.List] = s.List(ctx, "packs/")
	_, errs[store.ReadClock] = s.Now(ctx)
	errs[store.Delete] = s.Delete(ctx, "packs/day/object")
	errs[store.Put] = s.Put(ctx, "packs/day/object", []byte{1})
	return errs
}

// expectFailure checks that every request fails with the URL and the advice, and that none reports a missing object.
func expectFailure(t *testing.T, url string, o store.Options, kind error, advice string) {
	t.Helper()
	expectStoreFailure(t, mustOpen(t, url, o), url, kind, advice)
}

// expectStoreFailure is like expectFailure, for a store that is already open.
func expectStoreFailure(t *testing.T, s store.Store, url string, kind error, advice string) {
	t.Helper()
	for op, err := range allRequests(t.Context(), s) {
		if err == nil || errors.Is(err, store.ErrNotFound) || (kind != nil && !errors.Is(err, kind)) ||
			!strings.Contains(err.Error(), url) || !strings.Contains(err.Error(), advice) {
			t.Errorf("%s = %v; want %v with %s and %q", op, err, kind, url, advice)
		}
	}
}

func TestRealS3WithWrongKey(t *testing.T) {
	url := realS3(t).String()
	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	expectFailure(t, url, store.Options{}, fs.ErrPermission, "check the keys")
}

// TestRealS3WithoutBucket only reads, because some servers create a bucket for a PUT.
func TestRealS3WithoutBucket(t *testing.T) {
	l := realS3(t)
	l.Bucket += "-absent"
	s := mustOpen(t, l.String(), store.Options{})
	_, getErr := s.Get(t.Context(), "object", 0, store.ToEnd)
	_, listErr := s.List(t.Context(), "manifests/")
	for _, err := range []error{getErr, listErr} {
		if !errors.Is(err, fs.ErrNotExist) || errors.Is(err, store.ErrNotFound) {
			t.Errorf("got %v, want an error about the bucket", err)
		}
	}
}

func TestReadOnly(t *testing.T) {
	dir := t.TempDir()
	for _, url := range []string{dir, newFakeS3(t, nil).url} {
		errs := allRequests(t.Context(), mustOpen(t, url, store.Options{ReadOnly: true}))
		if !errors.Is(errs[store.Put], store.ErrReadOnly) || !errors.Is(errs[store.Delete], store.ErrReadOnly) ||
			errs[store.ReadClock] != nil {
			t.Errorf("the requests to the read-only store %s returned %v; "+
				"want ErrReadOnly for Put and Delete, and no error for ReadClock", url, errs)
		}
	}
	if files, err := os.ReadDir(dir); len(files) > 0 || err != nil {
		t.Errorf("the directory has %v, %v", files, err)
	}
}

func TestParseURL(t *testing.T) {
	relative, _ := filepath.Abs("backup")
	for raw, want := range map[string]string{
		"/mnt/backup/": "/mnt/backup", "file:///mnt/a%20b": "/mnt/a b", "backup": relative,
		"s3://bucket/": "s3://bucket",
		"s3://bucket/a/b/?region=r&endpoint=http://host:1/": "s3://bucket/a/b?endpoint=http://host:1&region=r",
		"s3://bucket/a%20b?credentials=/a%26b&ca=/ca.pem":   "s3://bucket/a%20b?ca=/ca.pem&credentials=/a%26b",
	} {
		l, err := store.ParseURL(raw)
		if again, _ := store.ParseURL(l.String()); err != nil || l.String() != want || again != l {
			t.Errorf("ParseURL(%q) = %q, %v; want %q", raw, l, err, want)
		}
	}
	for _, raw := range []string{
		"", "s3://", "s3:/bucket", "s3:bucket", "s3://host:9000/bucket", "gs://bucket", "https://host/bucket",
		"file://mnt/backup", "s3://bucket/a/../b", "s3://bucket?region=a&region=b", "s3://bucket?endpoint=host:9000",
		"s3://id:hunter2@bucket", "s3://id:hunter/2@bucket", "s3://id:12/hunter2@bucket", "s3://bucket?secret=hunter2",
		"s3://bucket?credentials=id:hunter2", "s3://bucket?endpoint=https://id:hunter2@host",
	} {
		if _, err := store.ParseURL(raw); !errors.Is(err, store.ErrURL) || strings.Contains(err.Error(), "hunter") {
			t.Errorf("ParseURL(%q) = %v; want ErrURL without the secret", raw, err)
		}
	}
}
