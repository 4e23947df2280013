package embed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// hasNeverServed reports whether a directory is new, or its first startup was interrupted.
func hasNeverServed(fsys vfs.FS, dir string) bool {
	info, err := datadir.Inspect(fsys, dir)
	return !datadir.HasNodeState(fsys, dir) || (err == nil && info.Bootstrapping)
}

// admit judges the node's settings with its recovered directory, and records them there.
func (s *server) admit(ctx context.Context, isNew bool) error {
	w, lacksReplicas, err := s.findWeakening(ctx, isNew)
	if err != nil {
		return err
	}
	// An operator has already ended the backup with a setting of the cluster.
	if image := s.broker.Image(); image.Archive.Head != "" && !image.NeedsArchive() {
		w.Drops = slices.DeleteFunc(w.Drops, func(d config.Drop) bool { return d.Kind == config.Backup })
	}
	expiring := ""
	if w.Describe(config.Retention) != "" {
		expiring = s.broker.DescribeExpiring(w.Earlier, lacksReplicas)
	}
	holdReason, err := startup.JudgeSettings(w, expiring)
	if err != nil {
		return err
	}
	if lacksAuthorizer(s.cfg, s.broker.Image()) {
		return advice.WithNext(fmt.Errorf("data directory %s: %w: the cluster has ACLs, but authorizer.class.name is not "+
			"set; nothing was served", s.cfg.DataDir(), config.ErrDropsSafeguard), condition.AuthorizerStep)
	}
	if holdReason != "" {
		s.log.Warn("the settings protect less than before, so deletions go on hold", "cause", holdReason,
			"undo", w.Restore.String())
		// The hold must be durable first, because the record ends the comparison with the earlier settings.
		err = s.broker.HoldDeletions(holdReason)
	} else if effects := w.Describe(config.Retention); effects != "" && w.IsKnown {
		s.log.Warn("the retention is shorter than before, but deletes nothing at once", "change", effects)
	}
	if err == nil {
		err = s.cfg.RecordStart(s.host.FS)
	}
	if vfs.IsResourceExhausted(err) || errors.Is(err, syscall.ENOSPC) {
		// A node on a full disk must start, so that an operator can delete records. The earlier record stays in force.
		s.log.Warn("cannot record the settings in the data directory; the next start tries again", "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("record the settings in the data directory: %w", err)
	}
	return nil
}

// findWeakening compares the settings with the best evidence of the earlier ones: the record of the last start, the
// other brokers, or the content of the directory.
func (s *server) findWeakening(ctx context.Context, isNew bool) (w config.Weakening, lacksReplicas bool, _ error) {
	last, damage := config.ReadLastStart(s.host.FS, s.cfg.DataDir())
	if last != nil {
		return s.cfg.CompareWithLastStart(s.host.FS, s.cfg.DataDir()), false, nil
	}
	if damage != nil {
		s.log.Warn("the settings of the last start are unknown", "error", damage)
	} else if w, err := s.broker.CompareWithMembers(ctx); w.IsKnown || err != nil {
		return w, true, err
	}
	// Earlier versions and imports leave no record. The node's file, or Kafka's variables, are then the best evidence.
	isConfigured := s.cfg.HasFiles() || len(s.cfg.ImageVariables()) > 0
	if damage != nil || (!isNew && !isConfigured) {
		w = inferWeakening(s.cfg, s.broker.Image())
	}
	return w, false, nil
}

// inferWeakening returns the safeguards that the content of a directory suggests, and that the settings lack.
func inferWeakening(cfg *config.Config, image *metadata.Image) config.Weakening {
	restore := advice.Command("serve").Flag("--config", config.FilePlaceholder).Flag("--data-dir", cfg.DataDir()).
		Because("the directory does not record its settings, so start the node with its usual ones")
	has := cfg.Safeguards()
	w := cfg.FindWeakening(has, nil, restore)
	w.IsKnown = false
	add := func(isDropped bool, kind, effect string) {
		if isDropped {
			w.Add(cfg, config.Drop{Kind: kind, Effect: effect})
		}
	}
	// A node with an authorizer has not forgotten its settings of access, even if it admits anonymous clients.
	add(image.NeedsAuthentication() && !has.Authenticates() && !has.Authorizer, config.Authentication,
		"the cluster has users, but any client would be admitted")
	add(image.NeedsArchive() && !has.Archive, config.Backup,
		"the cluster has a backup, which would end without chronik.archive.url")
	isDefault := func(e config.Entry) bool { return e.Name == "retention.ms" && e.Source == config.DefaultConfig }
	if slices.ContainsFunc(cfg.TopicEntries(nil), isDefault) {
		w.Earlier.Limits["log.retention.ms"] = -1
		add(true, config.Retention, "the default of log.retention.ms would apply")
	}
	return w
}
