package doctor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/cluster/membership"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/embed/preflight"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect"
	"chronik.dev/chronik/walinspect/diagcode"
	"chronik.dev/chronik/walinspect/doctor"
)

// This file finds what keeps a node from starting although its data directory may be intact.

const dataDirectory preflight.Code = "data-directory"

// remedies says what to do about each kind of obstacle.
var remedies = map[preflight.Code]string{
	preflight.Settings:     "correct the settings",
	preflight.Certificate:  "give the node a certificate and a key that it can read",
	preflight.Token:        "give the node the cluster's token in a file that it can read",
	preflight.Archive:      "correct the archive's URL, or give the node its keys in files that it can read",
	preflight.AuditLog:     "let the node write its audit log",
	preflight.InitialUsers: "put the file of the initial users back, or restore the cluster from its archive",
	dataDirectory:          "mount the volume, and let the user chronik reach and own the directory",
	serviceUnit:            "change the settings, or the service with 'sudo systemctl edit chronik'",
	preflight.Address:      "stop the program that has the address, or choose another address",
}

// startupCheck is the result of checkStartup.
type startupCheck struct {
	preflight.Report
	serviceWarnings []string // the faults of the service that do not keep it from starting
	unchecked       []string
	failure         error       // for the exit code
	reclaim         advice.Step // gives the service its directory, if another user has run a node on it
}

// checkStartup checks the node of a diagnosis, if its settings are known.
func (o *doctorOptions) checkStartup(h host.Host, d *doctor.Diagnosis) (c startupCheck) {
	settings, err := o.Settings, error(nil)
	switch {
	case settings != nil:
	case o.config != "":
		settings, err = config.ReadNodeFiles(vfs.OS, o.config)
	default:
		settings, err = config.SearchNodeFiles(h.FS, d.Target)
	}
	switch _, isFileError := errors.AsType[*fs.PathError](err); {
	case errors.Is(err, fs.ErrPermission) && o.config == "":
		c.unchecked = []string{fmt.Sprintf("the settings: %v; run the command with sudo", err)}
	case isFileError:
		c.failure = fmt.Errorf("cannot read the properties file: %w", err)
		c.Add(preflight.Settings, c.failure)
	case err != nil:
		c.failure = usage.Error(err)
		c.Add(preflight.Settings, err)
	case settings != nil && (!d.Live || o.config != ""):
		c.checkNode(h, settings, d)
	case settings != nil && config.FindRunner(h.FS, d.Target) == config.Service:
		c.Warnings = checkRestart(h)
		if len(c.Warnings) > 0 && len(d.Problems) == 0 && d.Diagnosis == doctor.NothingWrong {
			d.Diagnosis = "The files are intact."
		}
	}
	if c.failure == nil && len(c.Obstacles) > 0 {
		c.failure = &exit.Error{Code: exit.Failed} // the diagnosis is the message
	}
	return c
}

func (c *startupCheck) checkNode(h host.Host, settings *config.NodeFiles, d *doctor.Diagnosis) {
	cfg, runner := settings.Config, config.FindRunner(h.FS, d.Target)
	hasAllSettings := settings.AddLastValues(h.FS, d.Target)
	if err := cfg.Validate(); err != nil {
		c.Add(preflight.Settings, err)
		return
	}
	dataDir := d.Target
	var s service
	if runner == config.Service {
		dataDir = cfg.DataDir()
		s = readService(h.FS, d.Live)
	}
	checkFiles := func() {
		for _, file := range settings.Files {
			if _, err := config.ReadNodeFiles(h.FS, file); errors.Is(err, fs.ErrPermission) {
				c.Add(preflight.Settings, err)
			}
		}
		c.CheckFiles(h.FS, cfg)
		if hasAllSettings {
			c.CheckSafeguards(h.FS, cfg, dataDir)
			c.CheckPlace(h, cfg, dataDir)
		}
		if !datadir.HasNodeState(h.FS, dataDir) {
			c.Add(dataDirectory, s.mounts.CheckMounted(dataDir))
			c.Add(preflight.Settings, cfg.CheckNewCluster())
		}
		// A node with peers needs the file only if all of them are empty too.
		info, err := datadir.Inspect(h.FS, dataDir)
		// A restore does without it, and a failed attempt has recorded its own cause.
		hasFailed := d.HasProblem(diagcode.StoppedItself)
		if err == nil && info.Bootstrapping && len(cfg.Peers()) == 0 && !hasFailed {
			c.Add(preflight.InitialUsers, membership.CheckInitialUsers(cfg.BootstrapUsersFile()))
		}
	}
	// The service resolves relative paths from the root directory.
	if dir, err := os.Getwd(); err == nil && runner == config.Service && os.Chdir("/") == nil {
		defer os.Chdir(dir)
	}
	isNodeUser := runner == config.Service && host.RunAs(config.ServiceUser, func() {
		checkFiles()
		err := checkAccess(dataDir)
		c.Add(dataDirectory, err)
		if _, statErr := os.Stat(dataDir); err != nil && statErr == nil && d.Kind == walinspect.DataDir {
			c.reclaim = advice.Program("chown").Switch("-R").Arg(config.ServiceUser+":", dataDir+"/")
		}
	}, s.unit.Groups()...)
	if !isNodeUser {
		checkFiles()
	}
	c.excuse(store.ErrNoKeys, "a new node exits unless its environment has them")
	if runner == config.Service && !isNodeUser {
		c.excuse(fs.ErrPermission, "run the command with sudo")
	}
	if d.NeedsPeers && len(cfg.Peers()) == 0 {
		c.Add(preflight.Settings, errNoPeers)
		if runner == config.Container {
			c.excuse(errNoPeers, "this container may lack the variables of the node's own")
		}
	}
	// A node that is in maintenance, or waits for a recovery, has its addresses without the lock of its directory.
	if d.Starts != nil && *d.Starts && runner != config.Pod && !cfg.IsInMaintenance() {
		c.CheckAddresses(h, cfg)
	}
	if runner == config.Service {
		c.checkService(h.FS, s, cfg)
	}
}

// checkRestart returns what would keep the running service from starting again, and the other faults of its unit. A
// node keeps what it has loaded, so a wrong change of its files would otherwise show only at the next restart.
func checkRestart(h host.Host) (notes []string) {
	settings, err := config.ReadPackagedFiles(h.FS)
	if _, isFileError := errors.AsType[*fs.PathError](err); isFileError {
		return nil // there is no service, or this user may not read its settings
	}
	var c startupCheck
	c.Add(preflight.Settings, err)
	if err == nil && localnode.New(h, settings).IsRunning() {
		c.checkNode(h, settings, &doctor.Diagnosis{Target: settings.DataDir(), Live: true})
	}
	for _, o := range c.Obstacles {
		notes = append(notes, fmt.Sprintf("the service of this host would not start again: %v", o.Err))
	}
	return slices.Concat(notes, c.Holds, c.serviceWarnings)
}

// checkAccess returns why the current thread can neither write to the directory of the service nor create it.
func checkAccess(dir string) error {
	if filepath.Clean(dir) == localnode.ServiceDir {
		return nil // systemd creates it, and sets its owner
	}
	_, err := os.Lstat(dir)
	if parent := filepath.Dir(dir); errors.Is(err, fs.ErrNotExist) && parent != dir {
		return checkAccess(parent)
	}
	if _, err := os.Stat(dir); err != nil {
		return err
	}
	if may, _ := vfs.MayWrite(dir); !may {
		return fmt.Errorf("the user %s cannot write to %s", config.ServiceUser, dir)
	}
	return nil
}

var errNoPeers = errors.New("the cluster has other nodes, but chronik.peers is not set")

// excuse turns obstacles into open questions, because the node may have what this process lacks.
func (c *startupCheck) excuse(cause error, reason string) {
	c.Obstacles = slices.DeleteFunc(c.Obstacles, func(o preflight.Obstacle) bool {
		if errors.Is(o.Err, cause) {
			c.unchecked = append(c.unchecked, fmt.Sprintf("whether the node starts: %v; %s", o.Err, reason))
		}
		return errors.Is(o.Err, cause)
	})
}

// addTo adds the result to a diagnosis. again is the command that repeats it.
func (c *startupCheck) addTo(d *doctor.Diagnosis, again advice.Step) {
	d.Notes = slices.Concat(d.Notes, c.serviceWarnings, c.Warnings, c.Holds)
	for _, text := range c.unchecked {
		d.Notes = append(d.Notes, "not checked: "+text)
		if len(d.Problems) == 0 {
			d.Diagnosis = "The files are intact."
		}
	}
	if len(c.Obstacles) == 0 {
		return
	}
	var problems []doctor.Problem
	for _, o := range c.Obstacles {
		// Several listeners usually share a certificate.
		i := slices.IndexFunc(problems, func(p doctor.Problem) bool { return p.Code == diagcode.Code(o.Code) })
		if i < 0 {
			i = len(problems)
			problems = append(problems, doctor.Problem{
				Code: diagcode.Code(o.Code), Verdict: finding.Notice, StopsNode: true,
				Diagnosis: "The settings of the node or its host have a fault.",
				Next:      again.Because("%s, and check again", remedies[o.Code]),
			})
		}
		if o.Code == dataDirectory && !c.reclaim.IsZero() {
			problems[i].Next = c.reclaim.Then(again)
		}
		problems[i].Findings++
		problems[i].Evidence = append(problems[i].Evidence, o.Err.Error())
	}
	d.Findings += len(c.Obstacles)
	if d.Starts != nil {
		d.Starts = new(false)
	}
	if d.Remedy != doctor.StartNode && d.Remedy != doctor.SelfRepair {
		d.Problems = append(d.Problems, problems...)
		return
	}
	d.Problems = append(problems, d.Problems...)
	d.Diagnosis = problems[0].Diagnosis
	d.Next = problems[0].Next
	d.LacksSettings = false
}
