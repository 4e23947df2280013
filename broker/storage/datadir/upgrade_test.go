package datadir

import (
	"encoding/json"
	"errors"
	"reflect"
	"testing"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

const consentSample = "../../../test/testdata/upgrade/consent"

func TestStoredRefillKeepsItsConsent(t *testing.T) {
	all, err := LoadRefills(vfs.OS, consentSample)
	if err != nil || len(all) != 1 {
		t.Fatalf("got %v and %v", all, err)
	}
	want := Refill{Pending: &PendingRefill{IsEndUnknown: true}, RecoveredEnd: new(int64(7))}
	for _, got := range all {
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func TestStoredUndecidedEndsKeepTheirFields(t *testing.T) {
	const sample = "../../../test/testdata/upgrade/undecided"
	at := time.Date(2027, 1, 5, 12, 0, 0, 0, time.UTC)
	lost, open := ident.TopicPartition{TopicID: [16]byte{1}}, ident.TopicPartition{TopicID: [16]byte{1}, Partition: 1}
	ends := UndecidedEnds{
		lost: {Name: "orders-0", Time: at, From: 19, UsedEnd: 20, IsCounted: true, IsLoss: true},
		open: {Name: "orders-1", Time: at, From: 7, IsOpen: true},
	}
	if got := ReadUndecidedEnds(vfs.OS, sample); !reflect.DeepEqual(got, ends) {
		t.Errorf("got %+v, want %+v", got, ends)
	}
	refill := Refill{Pending: new(StartupRefill()), SkipTo: 9, Awaited: &AwaitedWitnesses{[]int32{2, 3}, 4}}
	if got := ReadRefills(vfs.OS, sample)[open]; !reflect.DeepEqual(got, refill) {
		t.Errorf("got %+v, want %+v", got, refill)
	}
	var home ArchiveHome
	want := ArchiveHome{Store: "5d1c0e7a9b3f2468", Directory: "/var/lib/chronik", Host: "node1"}
	if _, err := ReadMarker(vfs.OS, sample, ArchiveHomeFile, &home); err != nil || home != want {
		t.Errorf("got %+v and %v, want %+v", home, err, want)
	}
	want.BirthNS = 1799531693000000000
	want.Hostname = "db1"
	if _, err := ReadMarker(vfs.OS, sample+"/../place", ArchiveHomeFile, &home); err != nil || home != want {
		t.Errorf("got %+v and %v, want %+v", home, err, want)
	}
}

func TestStoredCleanStopKeepsItsFields(t *testing.T) {
	const sample = "../../../test/testdata/upgrade/clean-stop"
	var file cleanStopFile
	_, readErr := ReadMarker(vfs.OS, sample, CleanStopFile, &file)
	ends, err := file.decode(CleanStopFile)
	want := CleanEnds{{TopicID: [16]byte{1}, Partition: 2}: 20}
	id := vfs.FileID{Inode: 12, BirthNS: 1799531693000000000}
	if readErr != nil || err != nil || !reflect.DeepEqual(ends, want) || file.File != id {
		t.Errorf("got %+v (%v, %v), want %v in the file %+v", file, readErr, err, want, id)
	}
	if ends, err := ReadCleanEnds(vfs.OS, sample); len(ends) > 0 || !errors.Is(err, ErrCopiedCleanStop) {
		t.Errorf("the sample is a copy, but reads as %v and %v", ends, err)
	}
}

func TestStoredRetiredLossKeepsItsFields(t *testing.T) {
	at := time.Date(2027, 1, 9, 12, 0, 0, 0, time.UTC)
	want := UndecidedEnds{{TopicID: [16]byte{1}}: {Name: "orders-0", Time: at, From: 10, IsLoss: true, IsRetired: true}}
	if got := ReadUndecidedEnds(vfs.OS, "../../../test/testdata/upgrade/retired"); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestStoredUnsharedKeepsItsFields(t *testing.T) {
	want := &Unshared{Broker: "db1:9092", Logs: []UnsharedLog{
		{Topic: "orders", TopicID: "d87ff8ab0fe7452eab0be8ec89a74a58", Partition: 1, First: 7, Last: 9},
	}}
	if got := ReadUnshared(vfs.OS, consentSample); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestStoredProgressIsRead(t *testing.T) {
	d := &Dir{fsys: vfs.OS, path: "../../../test/testdata/upgrade/progress"}
	if got := len(d.ReadProgress()); got != 172 {
		t.Errorf("the content has %d bytes, want the 172 of one log with two summaries", got)
	}
}

func TestStoredProblemsAreRead(t *testing.T) {
	d := &Dir{fsys: vfs.OS, path: "../../../test/testdata/upgrade/problems"}
	var saved condition.SavedTimeline
	if err := json.Unmarshal(d.ReadProblems(), &saved); err != nil {
		t.Fatal(err)
	}
	if !saved.IsFinal || len(saved.Episodes) != 1 {
		t.Fatalf("got %+v, want the final timeline with one episode", saved)
	}
	if e := saved.Episodes[0]; e.Kind != condition.NodeDown || e.Bound != condition.OrLater || e.Length(e.Ended) == 0 {
		t.Errorf("got %+v, want the seconds after a crash", e)
	}
}
