package config

import (
	"os"

	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// Runner is what starts the process of a node. Unless that is a terminal, `chronik serve` would run the node as the
// wrong user or in the wrong place.
type Runner int

// The runners.
const (
	Terminal Runner = iota
	Service         // the systemd service of the package
	Container
	Pod
)

// ServiceUser runs the packaged service.
const ServiceUser = "chronik"

// ImageEntrypoint exists only in the project's images.
const ImageEntrypoint = "/usr/bin/chronik-entrypoint"

// IsPackaged reports whether the service is installed on this host.
func IsPackaged(fsys vfs.FS) bool {
	exists, _ := vfs.Exists(fsys, packagedFiles[0])
	return exists
}

// FindRunner returns what starts the node of a data directory on this host.
func FindRunner(fsys vfs.FS, dataDir string) Runner {
	if n, _ := readPackaged(fsys); n.UsesDataDir(dataDir) {
		return Service
	}
	switch isImage, _ := vfs.Exists(fsys, ImageEntrypoint); {
	case !isImage:
		return Terminal
	case os.Getenv("KUBERNETES_SERVICE_HOST") != "":
		return Pod
	}
	return Container
}

// StartStep returns the step that starts a node. settings may be nil, and serve is the command for a terminal.
func (r Runner) StartStep(settings *NodeFiles, serve advice.Step) advice.Step {
	if r != Pod && settings != nil && settings.IsInMaintenance() {
		return advice.Manual("remove the node from chronik.maintenance.nodes, and start it if its process has ended")
	}
	switch r {
	case Service:
		return advice.Program("systemctl start", "chronik")
	case Container:
		return advice.Manual("start the node's container")
	case Pod:
		return advice.Manual("remove the pod from maintenancePods or, if it is not listed there, restart it")
	}
	return serve
}
