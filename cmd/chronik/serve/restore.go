package serve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/archive/restorer"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// restoreProgressInterval is how often a node logs the progress of a restore.
const restoreProgressInterval = 2 * time.Second

// restoreFlags holds the flags that restore a cluster from an archive.
type restoreFlags struct {
	url, at    string
	acceptLoss int
}

func (r *restoreFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&r.url, "restore", "",
		"restore a new cluster from the archive at `URL`; ignored once it is bootstrapped")
	f.StringVar(&r.at, "at", "", "with --restore: restore to `WHEN`, which is a time with its zone, the number of a "+
		"point, or TOPIC:PARTITION:OFFSET; the default is the newest point")
	f.IntVar(&r.acceptLoss, "accept-loss", 0, "with --restore: accept a partial point that may lack records of `N` "+
		"partitions")
}

// options validates the flags. It returns nil without --restore.
func (r *restoreFlags) options(cmd *cobra.Command) (*restorer.Options, error) {
	if changed := cmd.Flags().Changed; !changed("restore") {
		if changed("at") || changed("accept-loss") {
			return nil, usage.Error(errors.New("--at and --accept-loss need --restore URL"))
		}
		return nil, nil
	}
	location, err := store.ParseURL(r.url)
	if err != nil {
		return nil, usage.Error(fmt.Errorf("--restore: %w", err))
	}
	when, err := restore.ParseWhen(r.at)
	switch {
	case err != nil:
		return nil, usage.Error(fmt.Errorf("--at: %w", err))
	case r.at == "" && cmd.Flags().Changed("at"):
		return nil, usage.Error(errors.New("--at is empty; omit it to restore the newest point"))
	case r.acceptLoss < 0:
		return nil, usage.Error(errors.New("--accept-loss must not be negative"))
	}
	return &restorer.Options{URL: location.String(), When: when, AcceptLoss: r.acceptLoss}, nil
}

// awaitRestore returns when the cluster is not being restored. Until then it closes the connections of clients.
func (s *server) awaitRestore(ctx context.Context, sockets []net.Listener) error {
	image := s.broker.Image()
	if image.Restore == nil {
		switch {
		case s.restore == nil:
		case image.TakeoverMS != 0:
			s.log.Info("the cluster has been restored, so --restore is ignored")
		default:
			s.log.Warn("--restore is ignored, because the cluster was bootstrapped without it", "next",
				"to restore, start all nodes with --restore and empty data directories")
		}
		return nil
	}
	source := image.Restore.Source
	if !s.broker.Raft().Bootstrapped {
		s.log.Info("continuing the restore that the cluster has begun; --at is ignored on this node", "point",
			source.Point, "point_time", time.UnixMilli(source.PointTimeMS).UTC().Format(time.RFC3339))
	}
	defer rejectClients(sockets)()
	result := make(chan error, 1)
	go func() { result <- s.broker.AwaitRestore(ctx) }()
	ticker := time.NewTicker(restoreProgressInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			progress := s.broker.RestoreProgress().String()
			s.log.Info("restoring: " + progress)
			s.notify(extendTimeoutMessage + "\nSTATUS=restoring: " + progress)
		case err := <-result:
			if err == nil {
				s.log.Info("the cluster is restored", "point", source.Point, "took",
					humanize.Duration(time.Since(s.started).Seconds()), "next", restore.ClientAdvice)
			}
			return err
		}
	}
}

// rejectClients closes every connection that arrives, until stop is called. A client would otherwise wait in the
// backlog of the socket until its request times out.
func rejectClients(sockets []net.Listener) (stop func()) {
	var loops sync.WaitGroup
	for _, l := range sockets {
		loops.Go(func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				_ = conn.Close()
			}
		})
	}
	setDeadline := func(t time.Time) {
		for _, l := range sockets {
			_ = l.(*net.TCPListener).SetDeadline(t) // fails only if the socket is closed, which ends Accept too
		}
	}
	return func() {
		setDeadline(time.Now())
		loops.Wait()
		setDeadline(time.Time{})
	}
}

// explainRestore adds the next step to the error of a restore. It returns nil for other errors.
func explainRestore(err error) error {
	failure, ok := errors.AsType[*restorer.Error](err)
	if !ok {
		return nil
	}
	var next string
	switch code := output.ExitCode(failure); {
	case errors.Is(err, archive.ErrNoArchive):
		next = "use the lost cluster's chronik.archive.url"
	case code == output.ExitNoSpace:
		next = "free disk space or enlarge the disk, and start the node again"
	case errors.Is(err, store.ErrNotEncrypted):
		next = "restore it without chronik.archive.key.file"
	case errors.Is(err, store.ErrKey):
		next = "set chronik.archive.key.file to the archive's key file"
	case errors.Is(err, store.ErrOffline):
		next = store.OfflineAdvice
	case code == output.ExitRefused, code == output.ExitVersion, errors.Is(err, archive.ErrNoPoint),
		errors.Is(err, restorer.ErrStoreSettings):
		return failure // these errors have their next step
	case archive.IsDamage(err):
		next = advice.Command("archive verify").Switch("--deep").Arg(failure.URL).
			Because("to find the points that are intact, run").String()
		if failure.HasBegun {
			next = "another point needs empty data directories on all nodes; " + next
		}
	default:
		next = "check the URL and this node's access to it"
	}
	return fmt.Errorf("%w; %s", failure, next)
}
