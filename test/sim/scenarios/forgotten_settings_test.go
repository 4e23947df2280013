package scenarios

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/sim/world"
)

// withoutConsent withdraws the consent that the simulation gives to every change of the settings.
const withoutConsent = config.ConsentKey + "="

// startWithOldRecord starts a cluster that keeps records for ever, and writes one of last month to the topic ledger.
func startWithOldRecord(w *world.World, size int, settings ...string) *world.Cluster {
	c := w.NewCluster(size, append(settings, clitest.Settings...)...)
	c.Settings = append(c.Settings, withoutConsent, "log.retention.check.interval.ms=1000")
	for _, m := range c.Machines {
		m.Settings = []string{"log.retention.ms=-1", "chronik.archive.url=" + world.ArchiveDir}
	}
	c.Start()
	c.AwaitHealthy()
	c.MustRun("topic create ledger")
	old := &kgo.Record{Topic: "ledger", Value: []byte("entry"), Timestamp: time.Now().AddDate(0, -1, 0)}
	w.Must(c.Client().ProduceSync(w.Context(), old).FirstErr())
	time.Sleep(30 * time.Second)
	return c
}

// checkRefused starts a node, and requires that it exits with a refusal that has the given texts.
func checkRefused(w *world.World, m *world.Machine, texts ...string) {
	w.Helper()
	m.Start()
	time.Sleep(time.Minute)
	if m.IsRunning() {
		w.Fatalf("the node runs without its settings:\n%s", m.Log())
	}
	if r := m.Process().Wait(); r.Code != exit.Refused {
		w.Fatalf("the node exited with %d, want %d:\n%s", r.Code, exit.Refused, m.Log())
	}
	w.Must(checkContains(m.Log(), texts...))
}

// checkHeld starts a node, and requires that it serves the old record with deletions on hold, for a reason that has
// the given texts.
func checkHeld(w *world.World, c *world.Cluster, m *world.Machine, texts ...string) {
	w.Helper()
	m.Start()
	time.Sleep(10 * time.Minute)
	w.Must(checkContains(c.Run("cluster status").Output(), "deletions are on hold", "cluster resume-deletion"))
	w.Must(checkContains(c.MustRun("cluster resume-deletion"), texts...))
	w.Must(checkContains(c.MustRun("consume ledger --from start --until end"), "entry"))
	c.MustRun("produce notes --create -k key new")
}

// restartWith restarts a node with other settings.
func restartWith(m *world.Machine, settings ...string) {
	m.Stop()
	m.Settings = settings
	m.Start()
}

func checkOldRecordExpires(w *world.World, c *world.Cluster) {
	w.Helper()
	c.AwaitHealthy()
	time.Sleep(10 * time.Minute)
	if text := c.MustRun("consume ledger --from start --until end"); strings.Contains(text, "entry") {
		w.Fatalf("the shorter retention has not deleted the old record:\n%s", text)
	}
}

func TestForgottenSettingsPutDeletionsOnHold(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"single": 1, "member": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				c := startWithOldRecord(w, size)
				m := c.Machines[0]
				w.Kill(m)
				diagnosis := w.Exec(world.Command{Line: "doctor " + m.DataDir()}).Output()
				w.Must(checkContains(diagnosis, "--set log.retention.ms=-1", "--set chronik.archive.url="))

				usual := m.Settings
				m.Settings = nil
				checkHeld(w, c, m, "without chronik.archive.url", "log.retention.ms would fall", "records of ledger")
				// The node may lead nothing now, but its settings apply when it does.
				w.Must(checkContains(c.MustRun("cluster resume-deletion"), "topic ledger: "))
				w.Must(checkContains(m.Log(), "--set log.retention.ms=-1"))
				// The hold outlasts the record of the earlier settings.
				w.Kill(m)
				checkHeld(w, c, m, "records of ledger")
				restartWith(m, usual...)
				w.Await(func() error { return c.Run("cluster resume-deletion --apply").Err() })
				c.AwaitHealthy()
				time.Sleep(10 * time.Minute)
				w.Must(checkContains(c.MustRun("consume ledger --from start --until end"), "entry"))

				for _, m := range c.Machines {
					restartWith(m, usual[1])
					w.Must(awaitReady(c.Machines))
				}
				checkHeld(w, c, m, "records of ledger")
				c.MustRun("cluster resume-deletion --apply")
				checkOldRecordExpires(w, c)
			})
		})
	}
}

func TestOnlyRetentionThatDeletesAtOnceIsHeld(t *testing.T) {
	t.Parallel()
	const year, day = "log.retention.hours=8760", "log.retention.hours=24"
	for _, test := range []struct {
		name, command string
		settings      []string
		isHeld        bool
	}{
		{"younger records", "", []string{year}, false},
		{"older records", "", []string{day}, true},
		{"a large limit", "", []string{"log.retention.ms=-1", "log.retention.bytes=1099511627776"}, false},
		{"a small limit", "", []string{"log.retention.ms=-1", "log.retention.bytes=1"}, true},
		{"compaction", "", []string{"log.retention.ms=-1", "log.cleanup.policy=compact"}, true},
		{"a setting of the topic", "topic alter ledger --set retention.ms=-1", []string{day}, false},
		{"a setting of the cluster", "config set cluster log.retention.ms=-1", []string{day}, false},
		{"a long window", "", []string{"log.retention.ms=-1", "chronik.archive.retention.ms=86400000"}, false},
		{"a short window", "", []string{"log.retention.ms=-1", "chronik.archive.retention.ms=60000"}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				c := startWithOldRecord(w, 1)
				m := c.Machines[0]
				c.MustRun("topic alter ledger --set segment.ms=1000")
				c.MustRun("produce ledger second")
				if test.command != "" {
					c.MustRun(test.command)
				}
				m.Stop()
				m.Settings = append(test.settings, m.Settings[1])
				validation := w.Exec(world.Command{
					Line: "config show --data-dir " + m.DataDir() + " --set " + strings.Join(m.Settings, " --set "),
				})
				w.Must(validation.Err())
				w.Must(checkContains(validation.Stderr, "on hold if that deletes anything at once"))
				if test.isHeld {
					checkHeld(w, c, m, "at once")
					return
				}
				m.Start()
				c.AwaitHealthy()
				time.Sleep(10 * time.Minute)
				w.Must(checkContains(c.MustRun("consume ledger --from start --until end"), "entry"))
			})
		})
	}
}

func TestShorterRetentionDatesArchivedOffsets(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startWithOldRecord(w, 1)
		m := c.Machines[0]
		c.MustRun("topic alter ledger --set remote.storage.enable=true --set local.retention.ms=1000 --set segment.ms=1000")
		time.Sleep(10 * time.Minute)
		w.Must(checkContains(strings.Join(w.ArchiveDisk().Files(), " "), "/history/"))
		restartWith(m, m.Settings[1], "log.retention.hours=8760", "log.retention.bytes=1099511627776")
		c.AwaitHealthy()
		m.Stop()
		m.Settings[1] = "log.retention.hours=24"
		checkHeld(w, c, m, "records of ledger")
	})
}

func TestAcceptedRetentionIsNotHeld(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startWithOldRecord(w, 1)
		m := c.Machines[0]
		restartWith(m, m.Settings[1], config.ConsentKey+"=retention")
		checkOldRecordExpires(w, c)
	})
}

func TestDroppedAuthorizerIsRefused(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(1, append([]string{withoutConsent}, clitest.Settings...)...)
		m := c.Machines[0]
		m.Settings = securedArchive[1:]
		c.Start()
		c.AwaitHealthy()
		if r := w.Exec(world.Command{Line: "config show --data-dir " + m.DataDir()}); r.Code != exit.Refused {
			w.Fatalf("config show exits with %d, want %d:\n%s", r.Code, exit.Refused, r.Output())
		}
		m.Stop()
		m.Settings = nil
		checkRefused(w, m, "ACLs would not be enforced", config.ConsentKey+"=authorizer")
	})
}

// An empty directory remembers nothing, but its node would apply its retention to all replicas as their leader.
func TestNewDiskKeepsSafeguardsOfCluster(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startWithOldRecord(w, 3)
		m := c.Machines[0]
		m.Stop()
		m.Wipe()
		// A consent is left from an earlier change, and no member has started yet.
		m.Settings = []string{m.Settings[1], config.ConsentKey + "=retention"}
		w.Kill(c.Machines[1:]...)
		time.AfterFunc(10*time.Second, func() {
			c.Machines[1].Start()
			c.Machines[2].Start()
		})
		checkHeld(w, c, m, "log.retention.ms would fall from unlimited")
		w.Must(checkContains(m.Log(), "give this node the settings of node"))
	})
}

func TestNewNodeKeepsAuthorizerOfClusterWithoutTopics(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(2, clitest.Settings...)
		c.Settings = append(c.Settings, withoutConsent)
		c.Machines[0].Settings = []string{"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
		c.Machines[0].Start()
		checkRefused(w, c.Machines[1], "ACLs would not be enforced")
	})
}

func TestOffsetsStayAsLongAsRecords(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startWithOldRecord(w, 1)
		c.MustRun("consume ledger --group audit --from start --until end")
		if text := c.MustRun("group describe audit"); strings.Contains(text, "expire in") {
			w.Errorf("the offsets of a topic without retention have an expiry:\n%s", text)
		}
		m := c.Machines[0]
		restartWith(m, append(m.Settings, "offsets.retention.minutes=10080")...)
		c.AwaitHealthy()
		time.Sleep(2 * time.Minute)
		m.Stop()
		m.Settings = append(m.Settings, "offsets.retention.minutes=1")
		checkHeld(w, c, m, "from 10080 to 1", "the offsets of idle groups")
	})
}

// Without a usable record, as in a directory of an earlier version, the node infers the safeguards from its content.
func TestSafeguardsAreInferred(t *testing.T) {
	t.Parallel()
	for _, state := range []string{"missing", "damaged"} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				c := startWithOldRecord(w, 1)
				m := c.Machines[0]
				m.Stop()
				record := filepath.Join(m.DataDir(), config.LastStartFile)
				w.Must(w.Host().FS.Remove(record))
				if state == "damaged" {
					w.Must(vfs.WriteFile(w.Host().FS, record, []byte(`{"start":`)))
					verification := w.Exec(world.Command{Line: "wal verify " + m.DataDir()}).Output()
					w.Must(checkContains(verification, config.LastStartFile))
				}
				diagnosis := w.Exec(world.Command{Line: "doctor " + m.DataDir()}).Output()
				if strings.Contains(diagnosis, "serve --data-dir") {
					w.Fatalf("doctor advises a start without settings:\n%s", diagnosis)
				}
				m.Settings = nil
				checkHeld(w, c, m, "the cluster has a backup", "records of ledger")
			})
		})
	}
}
