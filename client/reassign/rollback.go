package reassign

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/vfs"
)

// Rollback returns the plan that undoes a plan. It leaves out the partitions that do not exist or do not change. For
// nodes with several log directories, it names the directories in which the replicas are now.
func Rollback(s *session.Session, st *State, plan Plan) Plan {
	var set kadm.TopicsSet
	for _, a := range plan.Partitions {
		set.Add(a.Topic, a.Partition)
	}
	dirs := describeLogDirs(s, st.Brokers.NodeIDs(), set)
	stored := dirs.replicas()
	rollback := Plan{Version: 1, Partitions: []Assignment{}}
	for _, a := range plan.Partitions {
		back := Assignment{Topic: a.Topic, Partition: a.Partition, Replicas: st.original(a.name())}
		for _, node := range back.Replicas {
			replica, known := stored[session.ReplicaID{Broker: node, Topic: a.Topic, Partition: a.Partition}]
			if !known || len(dirs[node].Dirs) < 2 {
				replica.dir = anyLogDir
			}
			back.LogDirs = append(back.LogDirs, replica.dir)
		}
		changesDirs := back.hasLogDirs() && a.hasLogDirs() && !slices.Equal(a.LogDirs, back.LogDirs)
		if len(back.Replicas) > 0 && (changesDirs || !slices.Equal(a.Replicas, back.Replicas)) {
			rollback.Partitions = append(rollback.Partitions, back)
		}
	}
	return rollback
}

// SaveBeside writes a rollback plan next to the file of the plan that it undoes, and returns the name of the new file:
// plan.rollback.json for plan.json. It overwrites nothing. If that name has another plan, it adds a number.
func (p *Plan) SaveBeside(fsys vfs.FS, planFile string) (string, error) {
	if info, err := vfs.Lstat(fsys, planFile); err != nil || !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file", planFile)
	}
	text, err := p.encode()
	if err != nil {
		return "", err
	}
	base := strings.TrimSuffix(planFile, ".json") + ".rollback"
	for name, n := base+".json", 2; ; name, n = fmt.Sprintf("%s-%d.json", base, n), n+1 {
		existing, err := vfs.ReadFile(fsys, name, int64(len(text)))
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return name, p.Save(fsys, name)
		case errors.Is(err, vfs.ErrTooLarge): // it has another plan
		case err != nil || bytes.Equal(existing, text):
			return name, err
		}
	}
}
