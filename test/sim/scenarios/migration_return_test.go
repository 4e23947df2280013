package scenarios

import (
	"testing"
	"time"
)

func TestMigrationRevertsAroundStraggler(t *testing.T) {
	migrate(t, 3, func(m *migration) {
		m.link("")
		m.promote("--write-back 1h")
		m.there.put("audit", 1)
		m.here.await(1, "mirror status", "audit-0: stopped")
		for _, topic := range []string{"orders", "audit"} {
			m.here.put(topic, 100)
			m.here.take("billing", topic, 150)
		}
		m.follow(m.here.await(7, "mirror revert --yes", "only --force reverts it"))
		m.there.awaitOffset("billing", "orders", 150)
		m.here.put("audit", 1)

		m.here.expect(0, "mirror revert --topics audit --force --yes", "lacks the offsets 100 to 200 of audit-0")
		m.there.awaitOffset("billing", "audit", 100)
		// The advice copies orders again, and keeps the records of audit.
		for _, topic := range []string{"audit", "orders"} {
			m.follow(m.here.await(1, "mirror status --topics "+topic, topic+" is not copied"))
		}
		m.here.await(0, "mirror status --idle 0s", "mirroring 1 topic")
		m.here.awaitRecords("audit", 201)

		m.Kill(m.there.Machines...)
		m.here.expect(0, "mirror promote --force --dry-run", "topic audit is outdated")
	})
}

func TestMigrationRevertsAfterOwnLoss(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		m.link("")
		m.promote("--write-back 1h")
		m.here.take("billing", "orders", 80)
		loseRecords := m.here.saveDisk()
		m.here.put("orders", 100)
		m.there.awaitRecords("orders", 200)
		loseRecords()
		m.here.await(1, "mirror status", "offsets 100 to 199")
		m.here.await(0, "mirror revert --yes")
		m.there.awaitOffset("billing", "orders", 80)
	})
}

func TestMigrationChecksRevertBeforeWritesEnd(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		m.there.take("billing", "orders", 10)
		m.there.MustRun("acl allow ANONYMOUS describe group:billing --yes")
		m.link("")
		m.promote("--write-back 1h")
		m.here.take("billing", "orders", 50)
		m.here.expect(7, "mirror revert --dry-run", "lacks the ACL Read on the group")
		m.here.expect(7, "mirror revert --yes")
		m.here.put("orders", 1)

		m.there.MustRun("acl allow ANONYMOUS read group:billing")
		member := m.there.join("billing", "orders")
		m.here.expect(7, "mirror revert --dry-run", "has members on the source")
		member.Close()
		m.here.await(0, "mirror revert --dry-run")
		m.there.awaitOffset("billing", "orders", 10)
		m.here.expect(0, "mirror revert --yes")
		m.there.awaitOffset("billing", "orders", 60)
	})
}

func TestMigrationAnnouncesEndOfWriteBack(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		m.there.take("billing", "orders", 100)
		defer m.there.join("billing", "orders").Close()
		m.link("")
		m.promote("--write-back 40s")
		m.follow(m.here.await(0, "cluster status", "ends soon"))
		time.Sleep(20 * time.Second)
		m.here.expect(0, "mirror status", "writing 2 topics back")

		m.promote("--write-back 1s")
		m.here.await(1, "cluster status", `"billing" reads topic orders on the source`)
		m.here.put("orders", 100)
		m.follow(m.here.expect(1, "mirror status"))
		m.there.awaitRecords("orders", 200)
		m.here.await(0, "cluster status")

		m.there.put("audit", 5)
		m.follow(m.here.await(1, "mirror status", "offsets 100 to 104"))
		m.here.await(0, "cluster status")
	})
}

func TestMigrationCannotWriteDeletedRecordsBack(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		m.link("")
		m.promote("")
		m.here.put("orders", 100)
		m.here.MustRun("topic delete-records orders --before 150 --yes")
		m.promote("--write-back 1h")
		m.follow(m.here.await(1, "mirror status", "deleted here before they were written back"))
		m.here.await(0, "mirror status", "not written back: 1 topic (orders)")
		m.here.expect(7, "mirror revert --yes", "only --force")
		m.here.expect(0, "mirror revert --force --yes", "lacks the offsets 100 to 199")
	})
}

func TestMigrationRevertsTopicThatHasGrown(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		m.link("")
		m.promote("")
		m.here.MustRun("topic add-partitions orders --to 2")
		m.here.put("--partition 1 orders", 3)
		m.here.await(7, "mirror revert --yes", "partitions can be added there")
		m.there.MustRun("topic add-partitions orders --to 2")
		m.promote("--topics orders --write-back 1h")
		m.here.await(0, "mirror revert --yes")
		m.there.awaitRecords("orders", 103)
	})
}
