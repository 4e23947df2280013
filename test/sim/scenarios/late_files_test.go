package scenarios

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

func TestNodeServesBeforeKeyOfArchiveArrives(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		key, err := store.NewKey()
		w.Must(err)
		file := filepath.Join(w.TempDir(), "key")
		w.Must(os.WriteFile(file, []byte(key), 0o600))
		in := newIncident(w, 1, archiveSetting, "chronik.archive.key.file="+file)
		in.MustRun("topic alter orders --set remote.storage.enable=true --set local.retention.ms=1000 --set segment.ms=1000")
		in.awaitArchive()
		in.crash()
		w.Must(os.Rename(file, file+".late"))
		in.restart()
		in.produce("orders", 3)
		time.Sleep(time.Minute)
		w.Must(checkContains(in.Run("cluster status").Output(), "the backup is failing", "key file"))
		w.Must(os.Rename(file+".late", file))
		in.awaitArchive()
		time.Sleep(8 * time.Minute) // for the tiering, which records the key of each object
		in.AwaitHealthy()
		in.checkRecords()
		w.Must(in.typeIn("archive verify --deep --key-file " + file + " " + world.ArchiveDir).Err())
	})
}

func TestSingleNodeServesWithExpiredPeerCertificate(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		ca, err := peer.NewAuthority("ca", time.Now().AddDate(-1, 0, 0), time.Now().Add(-time.Hour))
		w.Must(err)
		cert, key, err := ca.Issue("node1")
		w.Must(err)
		c := w.NewCluster(1, clitest.Settings...)
		for name, content := range map[string][]byte{"cert": cert, "key": key, "ca": ca.Cert} {
			file := filepath.Join(w.TempDir(), name)
			w.Must(os.WriteFile(file, content, 0o600))
			c.Settings = append(c.Settings, "chronik.peer.tls."+name+"="+file)
		}
		c.Start()
		c.AwaitHealthy()
		w.Must(checkContains(c.Machines[0].Log(), "no peer listener", "expired at", "peer off"))
	})
}
