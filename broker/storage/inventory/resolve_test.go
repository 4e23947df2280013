package inventory

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/ident"
)

// copyOf returns a copy with the committed offsets [0, end) in epoch 0, after some changes.
func copyOf(place Place, end int64, changes ...func(*Copy)) Copy {
	c := Copy{Place: place, End: end, HighWatermark: end, Epochs: []logstate.EpochEntry{{}}}
	for _, change := range changes {
		change(&c)
	}
	return c
}

func resolve(e Evidence) Partition { return Resolve(e, Consent{}) }

func proving(c *Copy) {
	c.IsInISR = true
	c.IsEndKnown = true
}

func leading(c *Copy) { c.IsLeading = true }

func hole(first, last int64) func(*Copy) {
	return func(c *Copy) { c.Holes = append(c.Holes, Hole{Range: Inclusive(first, last)}) }
}

func committed(offset int64) func(*Copy) { return func(c *Copy) { c.HighWatermark = offset } }

func epoch(number int32, start int64, crc uint32) func(*Copy) {
	return func(c *Copy) {
		c.Epochs = logstate.AddEpoch(c.Epochs, number, start)
		c.FirstCRCs = map[int32]uint32{number: crc}
	}
}

func TestResolve(t *testing.T) {
	check := func(name, want string, copies ...Copy) {
		t.Helper()
		p := resolve(Evidence{Copies: copies})
		got := fmt.Sprintf("kept %d, archive %d, lost %v", p.Kept, p.FromArchive, p.Lost)
		if p.UnknownFrom != nil {
			got += fmt.Sprint(", unknown from ", *p.UnknownFrom)
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	check("no copy", "kept 0, archive 0, lost [], unknown from 0")
	check("replicas fill each other's holes", "kept 28, archive 0, lost [{8 9}]",
		copyOf(OnReplica, 30, proving, hole(5, 9)), copyOf(OnReplica, 20, hole(8, 12)))
	check("the archive continues a replica", "kept 30, archive 20, lost [], unknown from 30",
		copyOf(OnReplica, 10, epoch(4, 10, 0)), copyOf(InArchive, 30, epoch(1, 15, 0)))
	check("the archive fills a proven end", "kept 25, archive 25, lost [{25 29}]",
		copyOf(OnReplica, 30, proving, hole(0, 29)), copyOf(InArchive, 25))
	check("a high watermark is a witness", "kept 10, archive 0, lost [{10 29}], unknown from 30",
		copyOf(OnReplica, 10, proving), copyOf(OnReplica, 0, committed(30)))
	check("deleted records do not return", "kept 10, archive 0, lost []",
		copyOf(OnReplica, 30, proving, func(c *Copy) { c.Start = 20 }), copyOf(InArchive, 30))
	check("an uncommitted tail is no loss", "kept 12, archive 0, lost []",
		copyOf(OnReplica, 20, committed(10)), copyOf(OnReplica, 12, proving, epoch(1, 10, 0)))
	check("a diverged archive fills nothing", "kept 14, archive 0, lost [{10 29}], unknown from 30",
		copyOf(OnReplica, 15, epoch(2, 10, 0), hole(11, 11)), copyOf(InArchive, 30))
	check("two branches share an epoch", "kept 40, archive 0, lost [{10 29}]",
		copyOf(OnReplica, 40, leading, epoch(1, 10, 7)), copyOf(SetAside, 30, epoch(1, 10, 8)))
	check("a damaged replica is set aside", "kept 40, archive 0, lost [{30 39}]",
		copyOf(OnReplica, 40, leading, epoch(1, 30, 0)), copyOf(SetAside, 40, hole(0, 39)))
	check("a follower was read after its leader", "kept 10, archive 0, lost []",
		copyOf(OnReplica, 12), copyOf(OnReplica, 10, leading))
}

func TestGroupProvesNoLoss(t *testing.T) {
	p := resolve(Evidence{
		Copies:    []Copy{copyOf(OnReplica, 10, committed(12))},
		Positions: []Position{{"slow", 3}, {"fast", 15}, {"fast", 20}, {"absurd", math.MaxInt64}},
	})
	if p.LostRecords != 2 || *p.UnknownFrom != 12 || p.UsedEnd != 20 {
		t.Fatalf("Resolve = %+v; want 2 lost records, UnknownFrom 12 and UsedEnd 20", p)
	}
	l := Sum([]Partition{p})
	text := strings.Join(l.Describe(), "\n")
	for _, want := range []string{"at least 2", "lost records: slow (2)", "new one: fast (10)", "reset: absurd"} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing:\n%s", want, text)
		}
	}
}

func TestDescribeIsBounded(t *testing.T) {
	var all []Partition
	dated := func(c *Copy) { c.Newest = time.Unix(9, 0) }
	for i := range int64(500) {
		all = append(all, resolve(Evidence{
			PartitionName: ident.PartitionName{Topic: fmt.Sprint(i, strings.Repeat("x", 240))},
			Copies:        []Copy{copyOf(InArchive, 1e9, committed(1e9+i), dated)},
			Positions:     []Position{{fmt.Sprint("\x1b[2J", i, strings.Repeat("g", 300)), 0}},
		}))
	}
	l := Sum(all)
	for limit := 4; limit < 20; limit++ {
		lines := l.DescribeWithin(limit)
		if len(lines) > limit || !strings.HasPrefix(lines[1], " 499x") {
			t.Fatalf("limit %d:\n%s", limit, strings.Join(lines, "\n"))
		}
		for _, line := range lines {
			if len(line) > Width || strings.Contains(line, "\x1b") {
				t.Fatalf("DescribeWithin(%d) has the line %q, want at most %d bytes and no escape character",
					limit, line, Width)
			}
		}
	}
}

func TestRewrap(t *testing.T) {
	row := " TOPIC  KEPT  LOST  NEWEST KEPT RECORD"
	got := Rewrap([]string{"Loss: 1", row, "One two three four five", "  six.", "Seven."}, 13)
	want := []string{"Loss: 1", row, "One two three", "  four five", "  six.", "Seven."}
	if strings.Join(got, "\n") != strings.Join(want, "\n") || Rewrap(nil, 13) != nil {
		t.Errorf("got %q, want %q", got, want)
	}
}
