package recordcopy

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/schemas"
	"chronik.dev/chronik/internal/vfs"
)

func TestSpansAgreeWithASetOfOffsets(t *testing.T) {
	const offsets = 30
	random := rand.New(rand.NewPCG(1, 1))
	newSpan := func() span { return span{random.Int64N(offsets), random.Int64N(offsets)} }
	for range 1000 {
		var covered spans
		var isCovered [offsets]bool
		for range 3 {
			s := newSpan()
			covered = covered.plus(s)
			for offset := s.First; offset < s.End; offset++ {
				isCovered[offset] = true
			}
		}
		wanted := newSpan()
		var got, want []int64
		for offset := wanted.First; offset < wanted.End; offset++ {
			if !isCovered[offset] {
				want = append(want, offset)
			}
		}
		for _, s := range covered.missingIn(wanted) {
			for offset := s.First; offset < s.End; offset++ {
				got = append(got, offset)
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("%v lacks the offsets %v of %v, want %v", covered, got, wanted, want)
		}
	}
}

func TestIdentityIsStable(t *testing.T) {
	c := &Copy{ProgressTopic: DefaultProgressTopic}
	c.Source.Topic = "dead"
	c.Target.Topic = "orders"
	const want = "_chronik_copies-cfa0bb3086f0d928-e02a72d789ed7dc2"
	for _, headers := range [][]string{{"a", "b=1"}, {"b=1", "a"}} {
		c.Criteria.Headers = headers
		if got := c.identify().key; got != want {
			t.Errorf("the headers %q gave the key %s, want %s, under which the progress is stored", headers, got, want)
		}
	}
}

func TestIdentityHasSchemaFiles(t *testing.T) {
	identify := func(schema string) string {
		file := filepath.Join(t.TempDir(), "order.avsc")
		if err := os.WriteFile(file, []byte(schema), 0o600); err != nil {
			t.Fatal(err)
		}
		local, err := schemas.LoadFiles(vfs.OS, []string{file})
		if err != nil {
			t.Fatal(err)
		}
		c := &Copy{Decoder: schemas.NewDecoder(t.Context(), schemas.FailedSource{}, schemas.Files{Value: local})}
		return c.identify().key
	}
	key := identify(`"int"`)
	if got := identify(`"int"`); got != key {
		t.Errorf("the same schema in another file gave the key %s, want %s", got, key)
	}
	if identify(`"string"`) == key {
		t.Error("another schema gave the same key, so its copy would skip what the first one has filtered out")
	}
}

func TestOnlyAMarkerCommitsProgress(t *testing.T) {
	log := newProgressLog()
	write := func(producer int64, key, value string) {
		record := kgo.Record{ProducerID: producer, Key: []byte(key), Value: []byte(value)}
		log.add(&logread.Record{Record: record, Outcome: logread.Unknown})
	}
	end := func(producer int64, outcome logread.Outcome) {
		log.add(&logread.Record{Record: kgo.Record{ProducerID: producer}, IsMarker: true, Outcome: outcome})
	}
	write(1, "own", "committed")
	end(1, logread.Committed)
	write(1, "own", "aborted")
	end(1, logread.Aborted)
	write(1, "own", "open")
	write(2, "other", "other")
	end(2, logread.Committed)
	if string(log.valueOf("own")) != "committed" || !log.isOpen("own") || log.isOpen("other") {
		t.Errorf("the log is %+v, want the committed value and one open transaction", log)
	}
}
