package store_test

import (
	"bytes"
	"errors"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
)

func newKey(t *testing.T) string {
	t.Helper()
	key, err := store.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func mustEncrypt(t *testing.T, s store.Store, keys string) store.Store {
	t.Helper()
	s, err := store.Encrypt(s, writeFile(t, filepath.Join(t.TempDir(), "key"), keys))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestObjectsAreAgeFiles(t *testing.T) {
	hybrid, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	for _, key := range []string{newKey(t), hybrid.String()} {
		m, data := storetest.NewMemory(), randomBytes(5*store.ChunkSize)
		s := mustEncrypt(t, m, key)
		mustPut(t, s, "object", data)
		for offset, want := range map[int64]int{10: 1, store.ChunkSize + 10: 2} {
			before := m.Requests(store.Get)
			got, err := mustEncrypt(t, m, key).Get(t.Context(), "object", offset, 3*store.ChunkSize)
			n := m.Requests(store.Get) - before
			if err != nil || n != want || !bytes.Equal(got, data[offset:][:3*store.ChunkSize]) {
				t.Errorf("offset %d: %d bytes in %d requests, %v", offset, len(got), n, err)
			}
		}
		identities, _ := age.ParseIdentities(strings.NewReader(key))
		r, err := age.Decrypt(bytes.NewReader(m.Replace("object", nil)), identities...)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, data) {
			t.Errorf("age decrypts %d bytes, %v", len(got), err)
		}
	}
}

func TestKeys(t *testing.T) {
	m, oldKey, nextKey, data := storetest.NewMemory(), newKey(t), newKey(t), randomBytes(100)
	before, rotated := mustEncrypt(t, m, oldKey), mustEncrypt(t, m, nextKey+oldKey)
	mustPut(t, m, "plain", data)
	mustPut(t, before, "old", data)
	mustPut(t, rotated, "new", data)
	for i, c := range []struct {
		s    store.Store
		name string
		want error
	}{
		{rotated, "old", nil}, {rotated, "new", nil}, {before, "new", store.ErrKey},
		{before, "plain", store.ErrNotEncrypted},
	} {
		got, err := c.s.Get(t.Context(), c.name, 0, store.ToEnd)
		if !errors.Is(err, c.want) || (err == nil && !bytes.Equal(got, data)) {
			t.Errorf("case %d: %v, want %v", i, err, c.want)
		}
	}
	for _, content := range []string{"", "password", oldKey[:len(oldKey)-5]} {
		_, err := store.Encrypt(m, writeFile(t, filepath.Join(t.TempDir(), "key"), content))
		if err == nil || !strings.Contains(err.Error(), "is not a key file") {
			t.Errorf("a file of %d bytes: %v", len(content), err)
		}
	}
}

func TestDamagedEncryptedObject(t *testing.T) {
	m, data := storetest.NewMemory(), randomBytes(2*store.ChunkSize+100)
	s := mustEncrypt(t, m, newKey(t))
	mustPut(t, s, "object", data)
	sealed := m.Replace("object", nil)
	start := len(sealed) - len(data) - 3*(store.SealedChunkSize-store.ChunkSize)
	flip := func(i int) []byte {
		flipped := bytes.Clone(sealed)
		flipped[i] ^= 1
		return flipped
	}
	damaged := [][]byte{
		sealed[:0], sealed[:start-1], sealed[:start], sealed[:start+store.SealedChunkSize], sealed[:len(sealed)-1],
		append(bytes.Clone(sealed), 0), flip(start + store.ChunkSize),
	}
	for i := range start {
		damaged = append(damaged, flip(i))
	}
	for i, object := range damaged {
		m.Replace("object", object)
		_, err := s.Get(t.Context(), "object", 0, store.ToEnd)
		if !errors.Is(err, store.ErrCorrupt) && !errors.Is(err, store.ErrKey) {
			t.Errorf("damage %d: %v", i, err)
		}
	}
	m.Replace("object", flip(len(sealed)-1))
	got, err := s.Get(t.Context(), "object", store.ChunkSize, store.ChunkSize)
	if !bytes.Equal(got, data[store.ChunkSize:2*store.ChunkSize]) {
		t.Errorf("damage to the last chunk affects the one before it: %v", err)
	}
}

func TestHeaderIsReadOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, data := storetest.NewMemory(), randomBytes(2*store.ChunkSize)
		s := mustEncrypt(t, m, newKey(t))
		expectRequests := func(want int) {
			t.Helper()
			before := m.Requests(store.Get)
			got, err := s.Get(t.Context(), "object", store.ChunkSize, store.ToEnd)
			if n := m.Requests(store.Get) - before; n != want || !bytes.Equal(got, data[store.ChunkSize:]) {
				t.Errorf("%d bytes in %d requests, want %d requests: %v", len(got), n, want, err)
			}
		}
		mustPut(t, s, "object", data)
		expectRequests(2)
		expectRequests(1)
		mustPut(t, s, "again", data)
		m.Replace("object", m.Replace("again", nil))
		expectRequests(3)
		time.Sleep(time.Minute)
		expectRequests(2)
	})
}
