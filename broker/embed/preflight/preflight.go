// Package preflight checks what a node needs besides its data directory: the files that its settings name, and its
// addresses. It changes nothing. A node calls CheckFiles before its recovery, and `chronik doctor` calls all checks.
package preflight

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"chronik.dev/chronik/broker/admin"
	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/security/audit"
	"chronik.dev/chronik/broker/security/certs"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/vfs"
)

// Code names a kind of obstacle. docs/reference/tools.md lists the codes.
type Code string

// The codes.
const (
	Settings     Code = "settings"
	Certificate  Code = "certificate"
	Token        Code = "token"
	Archive      Code = "archive-settings"
	AuditLog     Code = "audit-log"
	InitialUsers Code = "initial-users"
	Address      Code = "address"
)

// Obstacle is a reason for which a node exits at startup.
type Obstacle struct {
	Code Code
	Err  error
}

func (o Obstacle) Error() string { return o.Err.Error() }

func (o Obstacle) Unwrap() error { return o.Err }

// Report is the result of some checks.
type Report struct {
	Obstacles []Obstacle
	Warnings  []string
	Holds     []string // what may wait for an operator after the next start
}

// Add adds an obstacle, unless err is nil.
func (r *Report) Add(code Code, err error) {
	if err != nil {
		r.Obstacles = append(r.Obstacles, Obstacle{code, err})
	}
}

var silent = slog.New(slog.DiscardHandler)

// CheckFiles loads the certificates, the token and the keys of a node, and checks that it can write its audit log.
func (r *Report) CheckFiles(fsys vfs.FS, cfg *config.Config) {
	if cfg.AdminListener() != "" {
		r.checkListener(config.AdminListener, "admin listener", cfg.AdminTLS())
		if file := cfg.AdminTokenFile(); file != "" {
			_, err := admin.ReadToken(file, silent)
			r.Add(Token, err)
		}
	}
	if cert, key, ca := cfg.PeerTLS(); cert != "" && cfg.PeerListener() != "" {
		loaded, err := peer.LoadTLS(peer.TLSFiles{Cert: cert, Key: key, CA: ca}, silent)
		if MayDoWithoutPeerListener(cfg, err) {
			r.Warnings = append(r.Warnings, fmt.Sprintf("the node starts without a peer listener: %v", err))
		} else {
			r.addCertificate(adminv1.PeerListener, loaded, err)
		}
	}
	if url := cfg.ArchiveURL(); url != "" {
		_, err := store.Open(url, store.Options{KeyFile: cfg.ArchiveKeyFile(), FS: fsys, ReadOnly: true})
		// In a new directory, the path is probably misspelled.
		if store.MayOpenLater(err) && datadir.HasNodeState(fsys, cfg.DataDir()) {
			r.Holds = append(r.Holds, fmt.Sprintf("the backup does not run until this ends: %v", err))
		} else {
			r.Add(Archive, addPlace("chronik.archive.url", err))
		}
	}
	if path, _ := cfg.AuditFile(); path != "" {
		r.Add(AuditLog, audit.ExplainOpenError(checkWritable(fsys, path, cfg.DataDir())))
	}
	for _, e := range cfg.Listeners() {
		r.checkListener(e.Name, "listener "+e.Name, cfg.Security(e.Name).TLS)
	}
}

// MayDoWithoutPeerListener reports whether a node starts although loading its peer certificate has failed. Time alone
// must not stop a node that has no peers.
func MayDoWithoutPeerListener(cfg *config.Config, cause error) bool {
	return len(cfg.Peers()) == 0 && errors.Is(cause, peer.ErrOutsideValidity)
}

// CheckSafeguards compares the settings with those with which a data directory was last served. Only the node can tell
// whether a shorter retention deletes at once, so the warning assumes that.
func (r *Report) CheckSafeguards(fsys vfs.FS, cfg *config.Config, dataDir string) {
	w := cfg.CompareWithLastStart(fsys, dataDir)
	certain, err := startup.JudgeSettings(w, "")
	r.Add(Settings, err)
	possible, _ := startup.JudgeSettings(w, "records")
	if possible == "" {
		return
	}
	when := "if that deletes anything at once"
	if certain != "" {
		when = "unless the cluster has ended its backup"
	}
	r.Holds = append(r.Holds, fmt.Sprintf("%s, so the next start puts deletions on hold %s; to accept the change "+
		"beforehand, add the setting %s", w.Describe(config.Backup, config.Retention), when, w.Consent()))
}

// CheckPlace reports what follows for the backup if a data directory has moved.
func (r *Report) CheckPlace(h host.Host, cfg *config.Config, dataDir string) {
	if cfg.ArchiveURL() == "" {
		return
	}
	hostname, _ := h.Hostname() // an unknown one is not compared
	p := startup.FindPlace(h.FS, cfg, dataDir, hostname)
	// The other voters and the store are not asked, so the evidence is the worst case.
	e := startup.Evidence{Directory: p.Move, Voters: 1, Archive: startup.Silent, Waited: startup.StorePatience}
	if p.Move.MayBeCopy() {
		e.MovedVoters = 1
	}
	v := startup.Decide(e)
	if v.Has(startup.UnprovenCopy) {
		r.Holds = append(r.Holds, fmt.Sprintf("the data directory %s, so the node starts here only if its store can "+
			"be read or another node serves", p.DescribeMove()))
	}
	if v.Has(startup.CopiedCluster) {
		r.Holds = append(r.Holds, fmt.Sprintf("the data directory %s; if most voters may be copies, the backup waits "+
			"for %s", p.DescribeMove(), advice.Command("archive take-over").Switch("--apply").Quoted()))
	}
}

func (r *Report) checkListener(name, place string, settings *config.TLS) {
	if settings != nil {
		loaded, err := certs.New(settings, silent)
		r.addCertificate(name, loaded, addPlace(place, err))
	}
}

func (r *Report) addCertificate(listener string, loaded adminv1.CertificateSource, err error) {
	if err != nil {
		r.Add(Certificate, err)
		return
	}
	c := adminv1.CertificateOf(listener, loaded)
	if warning, isDue := c.ExpiryWarning(time.Now()); isDue {
		r.Warnings = append(r.Warnings, warning.Sentence())
	}
}

// checkWritable returns the error with which opening or creating a file would fail.
func checkWritable(fsys vfs.FS, path, dataDir string) error {
	file, err := fsys.OpenFile(path, os.O_RDWR)
	if err == nil {
		return file.Close()
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	dir := filepath.Dir(path)
	if exists, _ := vfs.Exists(fsys, dir); !exists {
		if isCreated, _ := vfs.Exists(fsys, dataDir); !isCreated {
			return nil // the node may create it together with its data directory
		}
		return err
	}
	if may, _ := vfs.MayWrite(dir); !may && fsys == vfs.OS {
		return &fs.PathError{Op: "open", Path: path, Err: syscall.EACCES}
	}
	return nil
}

// CheckAddresses binds the addresses of a node for a moment.
func (r *Report) CheckAddresses(h host.Host, cfg *config.Config) {
	type listener struct{ key, address string }
	// A node does without its default admin and peer addresses.
	all := slices.DeleteFunc(
		[]listener{{"chronik.admin.listener", cfg.AdminListener()}, {"chronik.peer.listener", cfg.PeerListener()}},
		func(l listener) bool {
			_, origin, _, _ := cfg.Origin(l.key)
			return origin == config.Default
		})
	for _, e := range cfg.Listeners() {
		all = append(all, listener{"listeners", e.Address()})
	}
	for _, l := range all {
		if l.address == "" {
			continue
		}
		socket, err := h.Listen("tcp", l.address)
		r.Add(Address, addPlace(l.key, err))
		if err == nil {
			defer socket.Close() // a later listener may have the same address
		}
	}
}

func addPlace(place string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", place, err)
}
