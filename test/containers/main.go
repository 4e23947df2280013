//go:build linux

// Command containers tests the Dockerfile, the compose file and the Helm chart without a container engine.
//
// It validates the files with helm, kubeconform and docker-compose. It then runs what they render as an engine would:
// each node is process 1 of its own namespaces, in a read-only root that holds the image's files, with the image's
// user, a DNS name and a memory limit. Only the rendered probes decide when a node is ready.
//
//	go run ./test/containers --bin ./chronik
//
// It must run as root in the repository's root, with those tools, ip and nsenter in PATH. It changes only namespaces of
// its own, and cgroups below its own.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// roleVariable tells a copy of this program what it was started for.
const roleVariable = "CONTAINERS_ROLE"

type options struct {
	bin, openAPI string
	allOrders    bool
	allSteps     bool
	stress       time.Duration
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "./chronik", "the static binary")
	flag.StringVar(&o.openAPI, "openapi", "",
		"Kubernetes' swagger.json, from which the schemas for kubeconform are made (default: download its Go module)")
	flag.BoolVar(&o.allOrders, "all-orders", false, "bootstrap the pods in all six orders, and not only in reverse")
	flag.BoolVar(&o.allSteps, "all-steps", false, "also recover the quorum, and scale to five pods and back")
	flag.DurationVar(&o.stress, "stress", 3*time.Second, "how long to write large batches under the memory limit")
	flag.Parse()
	var err error
	switch os.Getenv(roleVariable) {
	case "container":
		err = enterContainer()
	case "engine":
		err = runScenarios(&o)
	default:
		err = errors.Join(validateChart(&o), checkUpgradeGuard(), startEngine())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "containers:", err)
		os.Exit(1)
	}
}

// startEngine runs this program again in new namespaces. When that copy exits, the kernel kills every container.
func startEngine() error {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), roleVariable+"=engine"), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS,
		Pdeathsig: syscall.SIGKILL,
	}
	return cmd.Run()
}

// output runs a program and returns its standard output.
func output(name string, args ...string) ([]byte, error) {
	var stderr strings.Builder
	cmd := exec.Command(name, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w\n%s%s", name, strings.Join(args, " "), err, out, &stderr)
	}
	return out, nil
}

// runLines runs commands whose words contain no spaces, and stops at the first error.
func runLines(lines ...string) error {
	for _, line := range lines {
		words := strings.Fields(line)
		if _, err := output(words[0], words[1:]...); err != nil {
			return err
		}
	}
	return nil
}

// waitTimeout is generous, because the machine may be busy.
const waitTimeout = 2 * time.Minute

// await repeats check at an interval until it succeeds.
func await(what string, interval time.Duration, check func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	for {
		err := check()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s: %w", what, err)
		case <-time.After(interval):
		}
	}
}
