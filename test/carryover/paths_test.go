package carryover

import (
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// path is a way in which state gets from one place to another, and what it does with each kind. There is no default,
// so that a new kind needs a decision for every path.
type path struct {
	name    string
	run     func(*trial) *world.Cluster // returns the resulting cluster
	carried []kind                      // or left untouched
	lost    map[kind]string             // the words by which the output names the loss
	absent  []kind                      // the source has none
}

// lostWithRaftState is what the repair of a single node says if no node has any metadata left.
var lostWithRaftState = map[kind]string{
	features:        "the features and defaults of a new one",
	topicSettings:   "settings of topics, groups, brokers and the cluster are lost",
	groupSettings:   "groups, brokers and the cluster are lost",
	nodeSettings:    "brokers and the cluster are lost",
	clusterSettings: "the cluster are lost",
	users:           "users, ACLs and quotas are lost",
	acls:            "ACLs and quotas are lost",
	quotas:          "quotas are lost",
	backup:          "the backup stops",
	link:            "so is the link of a mirror",
	mirroredTopics:  "so is the link of a mirror",
}

// lostInRecovery is what the recovery of a cluster says in that case.
var lostInRecovery = map[kind]string{
	features:        "the features and defaults of a new one",
	topicSettings:   "All settings, users, ACLs and quotas are lost",
	groupSettings:   "All settings, users, ACLs and quotas are lost",
	nodeSettings:    "All settings, users, ACLs and quotas are lost",
	clusterSettings: "All settings, users, ACLs and quotas are lost",
	users:           "users, ACLs and quotas are lost",
	acls:            "ACLs and quotas are lost",
	quotas:          "quotas are lost",
	backup:          "the backup stops",
	link:            "The link of a mirror is lost",
	mirroredTopics:  "The link of a mirror is lost",
}

var paths = []path{
	{
		name: "cluster-restore",
		run:  restoreCluster,
		carried: []kind{
			producerIDs, features, clusterSettings, groupSettings, acls, users, quotas, backup, topics, topicIDs,
			topicSettings, classicGroups, consumerGroups, shareGroups, finishedRecords,
		},
		lost: map[kind]string{
			clusterID:        "the cluster ID",
			transactionalIDs: "transactional IDs",
			savedOffsets:     "saved offsets",
			link:             "the link of a mirror",
			mirroredTopics:   "mirrored topics, which come back writable",
			nodeSettings:     "own dynamic settings are not restored: 1",
			trash:            "deleted topics that are not restored: deleted",
		},
	},
	{
		name: "topic-restore",
		run:  restoreTopic,
		carried: []kind{
			clusterID, producerIDs, features, clusterSettings, nodeSettings, groupSettings, acls, users, quotas,
			backup, link, mirroredTopics, topics, topicSettings, trash, savedOffsets, transactionalIDs,
			classicGroups, consumerGroups, shareGroups,
		},
		lost: map[kind]string{
			topicIDs:        "not restored: the topic ID",
			finishedRecords: "what share groups have finished after their start offsets",
		},
	},
	{
		name: "undelete-topic",
		run:  undeleteTopic,
		carried: []kind{
			clusterID, producerIDs, features, clusterSettings, nodeSettings, groupSettings, acls, users, quotas,
			backup, link, mirroredTopics, topics, topicIDs, topicSettings, trash, savedOffsets, transactionalIDs,
			classicGroups, consumerGroups, shareGroups, finishedRecords,
		},
	},
	{
		name: "undelete-group",
		run:  undeleteGroups,
		carried: []kind{
			clusterID, producerIDs, features, clusterSettings, nodeSettings, groupSettings, acls, users, quotas,
			backup, link, mirroredTopics, topics, topicIDs, topicSettings, trash, savedOffsets, transactionalIDs,
			classicGroups, consumerGroups, shareGroups,
		},
		lost: map[kind]string{
			finishedRecords: "are delivered again",
		},
	},
	{
		name: "import",
		run:  importCluster,
		carried: []kind{
			producerIDs, clusterSettings, groupSettings, acls, users, quotas, topics, topicIDs, topicSettings,
			classicGroups,
		},
		lost: map[kind]string{
			clusterID:        "the cluster ID",
			transactionalIDs: "transactional IDs",
			features:         "feature levels",
		},
		absent: []kind{
			backup, link, mirroredTopics, trash, savedOffsets, nodeSettings, consumerGroups, shareGroups,
			finishedRecords,
		},
	},
	{
		name: "import-share-group",
		run:  importShareGroup,
		carried: []kind{
			producerIDs, clusterSettings, topics, topicIDs, topicSettings, consumerGroups, shareGroups,
			finishedRecords,
		},
		lost: map[kind]string{
			clusterID:    "the cluster ID",
			features:     "feature levels",
			nodeSettings: "the settings of broker 1 are left out",
		},
		absent: []kind{
			backup, link, mirroredTopics, trash, savedOffsets, groupSettings, acls, users, quotas, transactionalIDs,
			classicGroups,
		},
	},
	{
		name: "mirror",
		run:  mirrorCluster,
		carried: []kind{
			producerIDs, acls, quotas, topics, topicIDs, topicSettings, classicGroups, consumerGroups, shareGroups,
			groupSettings,
		},
		lost: map[kind]string{
			clusterID:        "the cluster ID",
			transactionalIDs: "transactional IDs",
			features:         "feature levels",
			nodeSettings:     "settings of brokers",
			clusterSettings:  "settings of brokers and of the cluster",
			trash:            "trash",
			savedOffsets:     "saved offsets",
			backup:           "backup",
			link:             "mirror link",
			mirroredTopics:   "mirror link",
			users:            "SCRAM users are missing here: alice",
			finishedRecords:  "only the start offsets of share groups carry over",
		},
	},
	{
		name: "replay-to-dir",
		run:  replayToDir,
		carried: []kind{
			clusterID, producerIDs, features, clusterSettings, nodeSettings, groupSettings, acls, users, quotas,
			backup, link, mirroredTopics, topics, topicIDs, topicSettings, trash, savedOffsets, transactionalIDs,
			classicGroups, consumerGroups, shareGroups, finishedRecords,
		},
	},
	{
		name: "replay-to-cluster",
		run:  replayToCluster,
		carried: []kind{
			producerIDs, topics, topicSettings,
		},
		lost: map[kind]string{
			clusterID:        "the cluster ID",
			transactionalIDs: "transactional IDs",
			features:         "feature levels",
			groupSettings:    "settings of groups",
			nodeSettings:     "settings of groups, brokers",
			clusterSettings:  "settings of groups, brokers and the cluster",
			trash:            "trash",
			savedOffsets:     "saved offsets",
			backup:           "backup",
			link:             "mirror link",
			mirroredTopics:   "mirror link",
			users:            "users",
			acls:             "ACLs",
			quotas:           "quotas",
			topicIDs:         "topic IDs",
			classicGroups:    "the progress of consumer and share groups",
			consumerGroups:   "the progress of consumer and share groups",
			shareGroups:      "the progress of consumer and share groups",
			finishedRecords:  "the progress of consumer and share groups",
		},
	},
	{
		name: "rebuild-raft-state",
		run:  rebuildRaftState,
		carried: []kind{
			clusterID, producerIDs, topics, topicIDs, trash, savedOffsets, transactionalIDs, classicGroups,
			consumerGroups, shareGroups, finishedRecords,
		},
		lost: lostWithRaftState,
	},
	{
		name: "recover",
		run:  recoverFromOneNode,
		carried: []kind{
			clusterID, producerIDs, features, clusterSettings, nodeSettings, groupSettings, acls, users, quotas,
			backup, link, mirroredTopics, topics, topicIDs, topicSettings, trash, savedOffsets, transactionalIDs,
			classicGroups, consumerGroups, shareGroups, finishedRecords,
		},
	},
	{
		name: "recover-without-raft-state",
		run:  recoverWithoutRaftState,
		carried: []kind{
			clusterID, producerIDs, topics, topicIDs, trash, savedOffsets, transactionalIDs, classicGroups,
			consumerGroups, shareGroups, finishedRecords,
		},
		lost: lostInRecovery,
	},
}

// costlyPath takes the most processor time, so -short leaves it out.
const costlyPath = "recover-without-raft-state"

// TestPaths runs each of the other paths, and compares the result with the source.
func TestPaths(t *testing.T) { checkPaths(t, func(p path) bool { return p.name != costlyPath }) }

func TestCostlyPath(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of processor time")
	}
	checkPaths(t, func(p path) bool { return p.name == costlyPath })
}

func checkPaths(t *testing.T, isSelected func(path) bool) {
	for _, p := range paths {
		if !isSelected(p) {
			continue
		}
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				trial := &trial{World: w}
				trial.after = readState(w, p.run(trial))
				for _, k := range allKinds() {
					p.check(trial, k)
				}
				if w.Failed() {
					w.Log(trial.output)
				}
			})
		})
	}
}

func (p path) check(t *trial, k kind) {
	isAbsent := slices.Contains(p.absent, k)
	if isAbsent != (len(t.before[k]) == 0) {
		t.Errorf("%s: the source has %q, and the path lists the kind as absent: %t", k, t.before[k], isAbsent)
		return
	}
	missing := t.before.missingFrom(t.after, k)
	switch {
	case isAbsent:
		if len(t.after[k]) > 0 {
			t.Errorf("%s: the source has none, but the result has %q", k, t.after[k])
		}
	case slices.Contains(p.carried, k):
		if len(missing) > 0 {
			t.Errorf("%s: the result lacks %q, and has %q", k, missing, t.after[k])
		}
	case p.lost[k] == "":
		t.Errorf("%s: the path must carry this kind of state, or name its loss", k)
	case len(missing) == 0:
		t.Errorf("%s: the path names a loss, but has carried everything", k)
	case !strings.Contains(strings.Join(strings.Fields(t.output), " "), p.lost[k]):
		t.Errorf("%s: %q is lost, and the output does not say %q", k, missing, p.lost[k])
	}
}
