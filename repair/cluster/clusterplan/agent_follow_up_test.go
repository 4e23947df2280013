package clusterplan

import (
	"log/slog"
	"testing"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/followup"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

type shortBroker struct {
	Broker
	isShort bool
}

func (shortBroker) LoadFollowUp() {}

func (b shortBroker) LacksPromisedRecords(*followup.Work) bool { return b.isShort }

func TestFollowUpDoesNotExpireWhileRecordsAreMissing(t *testing.T) {
	for _, isShort := range []bool{false, true} {
		a := NewAgent(AgentOptions{
			Config: config.New(), FS: vfstest.NewMem(1), Logger: slog.New(slog.DiscardHandler),
			Broker: func() Broker { return shortBroker{isShort: isShort} },
		})
		file := a.dir.followUpFile()
		if err := file.Write(followup.Work{Plan: "plan"}); err != nil {
			t.Fatal(err)
		}
		if a.dropFollowUp(true); file.Exists() != isShort {
			t.Errorf("a replica is short: %v; the follow-up remains: %v", isShort, file.Exists())
		}
	}
}
