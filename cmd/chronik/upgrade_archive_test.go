package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func expectOutput(t *testing.T, n *node, line, want string) {
	t.Helper()
	if got := mustRunChronik(t, line+" --bootstrap "+n.kafka); !strings.Contains("^"+got+"$", want) {
		t.Errorf("%s prints %q, want %q", line, got, want)
	}
}

// TestUpgradeWithEncryptedArchive opens the archive and the data directory of a node whose points have neither topic
// defaults nor compacted offsets. The topic orders had three records, of which the group billing had read two, and is
// in the trash. The topic people has two values of one key.
func TestUpgradeWithEncryptedArchive(t *testing.T) {
	skipLongTest(t)
	root := unzipFixture(t, "archive/2026-12-encrypted.zip", ".")
	backup, key, data := filepath.Join(root, "backup"), filepath.Join(root, "archive.key"), filepath.Join(root, "data")
	if err := os.Chmod(key, 0o600); err != nil {
		t.Fatal(err)
	}
	keySetting := "chronik.archive.key.file=" + key
	mustRunChronik(t, "archive verify --deep "+backup+" --key-file "+key)

	n := serveWithFlags(t, t.TempDir(), []string{"--restore", backup}, keySetting, "chronik.archive.sources="+backup)
	expectOutput(t, n, "consume people --until-end", "^1\n2\n$")
	expectOutput(t, n, "topic restore orders --from "+backup+" --groups --apply", "an older release took this point")
	expectOutput(t, n, "consume orders --until-end --group billing", "^three\n$")
	n.stop(t)

	// The upgraded node continues its archive.
	n = serveOn(t, data, keySetting, "chronik.archive.url="+backup, keepOffsetsForever)
	expectOutput(t, n, "undelete topic orders --apply", "undeleted")
	expectOutput(t, n, "consume orders --until-end --group billing", "^three\n$")
	expectOutput(t, n, "produce orders four", "3-3")
	expectOutput(t, n, "archive status --wait 5m", "healthy")
	expectOutput(t, n, "topic restore orders --as copy --apply", "restored")
	expectOutput(t, n, "consume copy --until-end", "^one\ntwo\nthree\nfour\n$")
	n.stop(t)
	verifyDataDir(t, data)
}

// TestUpgradeWithCompactedArchive restores the archive of a node that had log.cleanup.policy=compact and
// log.retention.ms=-1. Its pack has the value "old" of the topic people, which compaction removed afterwards.
func TestUpgradeWithCompactedArchive(t *testing.T) {
	skipLongTest(t)
	backup := unzipFixture(t, "archive/2026-12-compacted.zip", "backup")
	n := serveWithFlags(t, t.TempDir(), []string{"--restore", backup})
	expectOutput(t, n, "consume people --until-end", "^new\n1\n$")
	expectOutput(t, n, "topic describe people", "compact")
	n.stop(t)
}
