package startup

import (
	"slices"
	"testing"

	"chronik.dev/chronik/broker/config"
)

func dropping(kind string) []config.Drop { return []config.Drop{{Kind: kind}} }

func TestDecide(t *testing.T) {
	const late = StorePatience
	isTested := map[Row]bool{}
	for _, c := range []struct {
		name     string
		evidence Evidence
		result   Result
		rows     []Row
	}{
		{"an ordinary start", Evidence{Voters: 3}, Serve, nil},

		{"no authentication", Evidence{Drops: dropping(config.Authentication)}, Wait, []Row{OpenAccess}},
		{"no authorizer", Evidence{Drops: dropping(config.Authorizer)}, Wait, []Row{OpenAccess}},
		{"no backup", Evidence{Drops: dropping(config.Backup)}, Hold, []Row{DroppedBackup}},
		{"a harmless retention", Evidence{Drops: dropping(config.Retention)}, Serve, nil},
		{"an accepted retention", Evidence{DeletesAtOnce: true}, Serve, nil},
		{
			"a retention that deletes", Evidence{Drops: dropping(config.Retention), DeletesAtOnce: true},
			Hold, []Row{ShorterRetention},
		},

		{"a store that may be starting", Evidence{Archive: Silent}, Wait, []Row{SlowStore, Uncompared}},
		{"a silent store", Evidence{Archive: Silent, Waited: late}, Hold, []Row{Uncompared}},
		{"no store", Evidence{Archive: Unconfigured, Directory: Restored}, Hold, []Row{Uncompared}},
		{"a rolling restart", Evidence{Archive: Silent, Directory: Restored, IsClusterServing: true}, Serve, nil},
		{"a damaged place", Evidence{Archive: Silent, Directory: UnknownPlace, Waited: late}, Hold, []Row{Uncompared}},
		{"a restore that is up to date", Evidence{Directory: Restored}, Serve, nil},
		{
			"a restore without a store", Evidence{Archive: Silent, Directory: Restored, Waited: late},
			Wait, []Row{UnprovenCopy, Uncompared},
		},
		{
			"an empty node beside restored ones", Evidence{Archive: Silent, JoinsCopy: true, Waited: late},
			Wait, []Row{UnprovenCopy, Uncompared},
		},

		{"an empty directory on an archive", Evidence{Archive: Foreign}, Wait, []Row{UsedArchive}},
		{"a rollback of all nodes", Evidence{Archive: HasLaterMetadata, Waited: late}, Wait, []Row{LaterArchive}},
		{"a rollback that has served", Evidence{Archive: HasLaterMetadata, IsClusterServing: true}, Serve, nil},
		{"a short log", Evidence{Archive: HasLaterLogs, IsClusterServing: true}, Wait, []Row{LaterLogs}},
		{"a short Raft log", Evidence{HasLaterRaftState: true}, Wait, []Row{LaterRaftState}},

		{"a crashed leader without a witness", Evidence{IsWitnessSilent: true}, Wait, []Row{SilentWitness}},
		{"a stopped leader without a witness", Evidence{IsWitnessSilent: true, StoppedCleanly: true}, Serve, nil},

		{"one of three voters has moved", Evidence{Voters: 3, MovedVoters: 1}, Serve, nil},
		{"half of the voters have moved", Evidence{Voters: 4, MovedVoters: 2}, Serve, nil},
		{"most voters have moved", Evidence{Voters: 3, MovedVoters: 2}, Hold, []Row{CopiedCluster}},
	} {
		v := Decide(c.evidence)
		var rows []Row
		for _, r := range table {
			if v.Has(r.row) {
				rows = append(rows, r.row)
				isTested[r.row] = true
			}
		}
		if v.Result != c.result || !slices.Equal(rows, c.rows) {
			t.Errorf("%s: got the result %d by the rows %v, want %d by %v", c.name, v.Result, rows, c.result, c.rows)
		}
	}
	if len(isTested) != len(table) {
		t.Errorf("the cases reach %d rows, want all %d", len(isTested), len(table))
	}
}
