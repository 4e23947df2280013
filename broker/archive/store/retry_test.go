package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chronik.dev/chronik/test/fakes3"
)

func TestRetry(t *testing.T) {
	errDown := errors.New("the store is down")
	for _, c := range []struct {
		retry    Retry
		op       Operation
		err      error
		requests int
	}{
		{Retry{Attempts: 3}, Get, errDown, 3},
		{Retry{Attempts: 3}, List, errDown, 3},
		{Retry{Attempts: 3}, Delete, errDown, 3},
		{Retry{Attempts: 3}, Put, errDown, 1},
		{Retry{Within: 10 * time.Second, Pause: time.Second}, Get, errDown, 4},
		{Retry{}, Get, ErrNotFound, 1},
		{Retry{}, Get, ErrOffline, 1},
		{Retry{}, List, fs.ErrPermission, 1},
		{Retry{}, List, errSettings, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := NewMemory()
			m.SetFault(func(context.Context, Operation, string, func() error) error { return c.err })
			s, ctx := WithRetry(m, c.retry), t.Context()
			var err error
			switch c.op {
			case Get:
				_, err = s.Get(ctx, "object", 0, ToEnd)
			case List:
				_, err = s.List(ctx, "")
			case Delete:
				err = s.Delete(ctx, "object")
			case Put:
				err = s.Put(ctx, "object", nil)
			}
			if !errors.Is(err, c.err) || m.Requests(c.op) != c.requests {
				t.Errorf("%+v: %d requests, %v", c, m.Requests(c.op), err)
			}
		})
	}
}

func writeEmptyPage(w http.ResponseWriter, next int) {
	fmt.Fprintf(w, "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>%d</NextContinuationToken>"+
		"</ListBucketResult>", next)
}

// The listing begins with empty pages, and every page fails once. No page that has arrived is requested again.
func TestS3ListingResumes(t *testing.T) {
	const emptyPages = 20
	var mu sync.Mutex
	requests := map[string]int{}
	f := newFakeS3(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		mu.Lock()
		defer mu.Unlock()
		token := r.URL.Query().Get("continuation-token")
		if r.Method == http.MethodPut {
			next.ServeHTTP(w, r)
		} else if requests[token]++; requests[token] == 1 {
			fakes3.WriteError(w, http.StatusServiceUnavailable, "SlowDown")
		} else if page, err := strconv.Atoi("0" + token); err == nil && page < emptyPages {
			writeEmptyPage(w, page+1)
		} else {
			next.ServeHTTP(w, r)
		}
	})
	s := WithRetry(Count(mustEncrypt(t, mustOpen(t, f.url, Options{}), newKey(t)), &Counters{}), Retry{Attempts: 2})
	for _, name := range strings.Fields("a b c d e") {
		mustPut(t, s, name, nil)
	}
	if entries, err := s.List(t.Context(), ""); err != nil || len(entries) != 5 {
		t.Fatalf("List = %v, %v", entries, err)
	}
	for token, n := range requests {
		if n != 2 {
			t.Errorf("the page %q was requested %d times", token, n)
		}
	}
}

// Together the empty pages take longer than the deadline. The retries keep a busy machine from failing the test.
func TestS3EachPageHasItsOwnDeadline(t *testing.T) {
	const timeout = 100 * time.Millisecond
	f := newFakeS3(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if page, _ := strconv.Atoi(r.FormValue("continuation-token")); page < 12 {
			time.Sleep(timeout / 10)
			writeEmptyPage(w, page+1)
		} else {
			next.ServeHTTP(w, r)
		}
	})
	s := WithRetry(mustOpen(t, f.url, Options{Timeout: timeout}), Retry{Attempts: 100})
	if _, err := s.List(t.Context(), ""); err != nil {
		t.Error(err)
	}
}

func TestS3ListingThatRepeatsItsPages(t *testing.T) {
	f := newFakeS3(t, func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		page, _ := strconv.Atoi(r.FormValue("continuation-token"))
		writeEmptyPage(w, (page+1)%3)
	})
	_, err := WithRetry(mustOpen(t, f.url, Options{}), Retry{}).List(t.Context(), "")
	if err == nil || !strings.Contains(err.Error(), "repeats a page") {
		t.Errorf("List = %v", err)
	}
}
