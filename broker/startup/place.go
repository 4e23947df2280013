package startup

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// A copy of a stopped cluster has the same IDs and the same head as its original, so the store cannot tell them apart.
// Each data directory therefore records the place from which its node has used the archive. The machine ID is no part
// of it, because a clone keeps that ID and a reinstallation changes it.

// Move says how a data directory has come to its present place.
type Move int

// The moves.
const (
	Stayed       Move = iota // or it was renamed
	Restored                 // its files are copies, and no original is known
	Copied                   // the original is still at the recorded path
	OnOtherHost              // the original may still be on the recorded host
	UnknownPlace             // the record is damaged
)

// MayBeOutdated reports whether the directory may have been used since the state that it is in.
func (m Move) MayBeOutdated() bool { return m == Restored || m == Copied || m == OnOtherHost }

// MayBeCopy reports whether another node may run with the same identity.
func (m Move) MayBeCopy() bool { return m == Copied || m == OnOtherHost || m == UnknownPlace }

// Place is where a data directory is, and where it was.
type Place struct {
	Now, Recorded datadir.ArchiveHome
	Move          Move
}

// FindPlace compares the place of a data directory with the recorded one. hostname may be empty. It changes nothing.
func FindPlace(fsys vfs.FS, cfg *config.Config, dir, hostname string) Place {
	p := Place{Now: describePlace(fsys, cfg, dir, hostname)}
	switch exists, err := datadir.ReadMarker(fsys, dir, datadir.ArchiveHomeFile, &p.Recorded); {
	case err != nil:
		p.Move = UnknownPlace
	case exists:
		hasOriginal := p.Recorded.Directory != p.Now.Directory && mayHoldOriginal(fsys, p.Recorded.Directory, dir)
		p.Move = comparePlaces(p.Recorded, p.Now, hasOriginal, isInContainer(fsys))
	}
	return p
}

// describePlace leaves out what changes by itself, such as an IP address.
func describePlace(fsys vfs.FS, cfg *config.Config, dir, hostname string) datadir.ArchiveHome {
	home := datadir.ArchiveHome{Directory: dir, Hostname: hostname}
	// The URL can hold a password.
	home.Store = fmt.Sprintf("%.8x", sha256.Sum256([]byte(cfg.ArchiveURL())))
	if absolute, err := filepath.Abs(dir); err == nil {
		home.Directory = absolute
	}
	// Some network file systems choose new inodes at each mount, so only the time of the creation is compared.
	if id, err := vfs.Identify(fsys, filepath.Join(dir, datadir.ArchiveHomeFile)); err == nil {
		home.BirthNS = id.BirthNS
	}
	address := cfg.AdvertisedPeerListener()
	if address == "" {
		address = cfg.PeerListener()
	}
	if host, _, _ := net.SplitHostPort(address); host != "localhost" && net.ParseIP(host) == nil {
		home.Host = host
	}
	return home
}

// comparePlaces ignores the store, because another URL can be another name of the same one.
func comparePlaces(from, to datadir.ArchiveHome, hasOriginal, isContainer bool) Move {
	isRestored := differs(from.BirthNS, to.BirthNS)
	// A container gets a new host name whenever it is created again with the same volume.
	isOtherMachine := differs(from.Hostname, to.Hostname) && (!isContainer || isRestored)
	switch {
	case differs(from.Host, to.Host) || isOtherMachine:
		return OnOtherHost
	case hasOriginal:
		return Copied
	case isRestored:
		return Restored
	}
	return Stayed
}

// differs reports whether two values are known and different.
func differs[T comparable](a, b T) bool {
	var unknown T
	return a != unknown && b != unknown && a != b
}

// mayHoldOriginal reports whether another directory with the identity of dir may be at a path.
func mayHoldOriginal(fsys vfs.FS, path, dir string) bool {
	there, err := fsys.Stat(path)
	if here, ownErr := fsys.Stat(dir); err == nil && ownErr == nil && vfs.SameFile(here, there) {
		return false // a link or a bind mount
	}
	other, err := datadir.Inspect(fsys, path)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, datadir.ErrMissing)
	}
	own, err := datadir.Inspect(fsys, dir)
	return err != nil || own.Identity.DirectoryID == other.Identity.DirectoryID
}

// isInContainer recognizes Docker, Podman, Kubernetes and the project's image.
func isInContainer(fsys vfs.FS) bool {
	exists := func(name string) bool {
		found, _ := vfs.Exists(fsys, name)
		return found
	}
	return os.Getenv("KUBERNETES_SERVICE_HOST") != "" ||
		slices.ContainsFunc([]string{"/.dockerenv", "/run/.containerenv", config.ImageEntrypoint}, exists)
}

// IsRecorded reports whether the directory has a record of its earlier place.
func (p Place) IsRecorded() bool { return p.Recorded.Store != "" }

// IsStoreNew reports whether chronik.archive.url has changed.
func (p Place) IsStoreNew() bool { return p.IsRecorded() && p.Recorded.Store != p.Now.Store }

// DescribeMove returns a clause whose subject is the data directory. It is empty if the directory has stayed.
func (p Place) DescribeMove() string {
	switch p.Move {
	case Restored:
		return "was copied or restored"
	case Copied:
		return "is a copy of " + advice.Quote(p.Recorded.Directory)
	case OnOtherHost:
		if differs(p.Recorded.Host, p.Now.Host) {
			return "was on the host " + advice.Escape(p.Recorded.Host)
		}
		return "was on the host " + advice.Escape(p.Recorded.Hostname)
	case UnknownPlace:
		return "has a damaged " + datadir.ArchiveHomeFile
	}
	return ""
}
