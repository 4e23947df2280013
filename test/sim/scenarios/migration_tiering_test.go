package scenarios

import (
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/test/sim/world"
)

// addArchive restarts the only node of a side with an archive.
func (s migrationSide) addArchive() {
	s.Machines[0].Settings = append(s.Machines[0].Settings, "chronik.archive.url="+world.ArchiveDir)
	s.restart()
	s.AwaitHealthy()
}

func TestMigrationTiersOnlyAfterWriteBack(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		const enable = "topic alter orders --set remote.storage.enable=true"
		m.here.addArchive()
		m.link("")
		m.here.expect(7, enable, "until it is promoted")
		m.here.expect(7, "undelete records orders", "until it is promoted")
		m.promote("--write-back 1m")
		m.here.expect(7, enable, "is written back")
		m.here.await(0, enable)
		m.here.expect(7, "mirror revert --force --yes", "topic orders cannot be reverted")
		m.here.expect(1, "mirror promote --topics orders --write-back 1h", "topic orders cannot be written back")
	})
}

func TestMigrationLeavesTieringOnSource(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		m.there.addArchive()
		m.there.MustRun("topic alter orders --set remote.storage.enable=true --set local.retention.ms=1000 " +
			"--set segment.ms=1000")
		m.there.await(0, "topic describe orders", "only in the archive")
		m.link("")
		m.here.awaitRecords("orders", 100)
		if out := m.here.MustRun("topic describe orders"); strings.Contains(out, "remote.storage.enable") {
			m.Errorf("the copy is tiered:\n%s", out)
		}
		// The source drops the records from its cache, so its first response to the comparison is empty.
		time.Sleep(7 * time.Minute)
		m.here.expect(0, "mirror status --verify --idle 0s")
		m.promote("")
		m.there.expect(0, "mirror start --dry-run --from "+m.here.Bootstrap(),
			"orders is not copied: it is tiered here")
	})
}

func TestMigrationNamesUndeletedRecords(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		m.there.addArchive()
		m.there.MustRun("topic delete-records orders --partition 0 --before 2 --yes")
		m.link("")
		m.here.await(0, "mirror status --verify --idle 0s")
		m.there.MustRun("undelete records orders --apply")
		m.here.await(0, "mirror status --idle 0s", "offsets 0 to 1 of orders-0 again")
		m.Must(checkContains(m.here.Run("mirror status --verify --idle 0s").Output(), " 1 different"))
	})
}
