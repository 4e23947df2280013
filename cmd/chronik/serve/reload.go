package serve

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/embed/preflight"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/serve/hangup"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/vfs"
)

const logLevelKey = "chronik.log.level"

// reloader handles the requests to reload the settings. It applies the level of the log. The listeners and the admin
// endpoint read changed certificates and tokens by themselves, so it only checks those.
type reloader struct {
	fs     vfs.FS
	read   func() (*config.Config, error)
	output *logOutput

	mu      sync.Mutex // guards the fields below
	log     *slog.Logger
	running map[string]string // the settings with which the node has started
}

// use records the settings with which the node starts.
func (r *reloader) use(cfg *config.Config) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.output.level.Set(cfg.LogLevel())
	r.log = slog.New(r.output.newHandler(cfg))
	r.running = listValues(cfg)
}

// watch handles the requests until stop is called. The same signal tells a process that its terminal has closed, and
// watch then calls stopNode.
func (r *reloader) watch(machine host.Host, stopNode func()) (stop func()) {
	hadTerminal := output.IsTerminal(r.output.out)
	requests, stopRequests := machine.NotifyReload()
	if hangup.Release() {
		r.reload() // the settings may have changed since they were read
	}
	quit := make(chan struct{})
	go func() {
		for {
			select {
			case <-quit:
				return
			case <-requests:
			}
			if hadTerminal && !output.IsTerminal(r.output.out) {
				stopNode()
				return
			}
			r.reload()
		}
	}()
	return func() {
		stopRequests()
		close(quit)
	}
}

func (r *reloader) reload() {
	r.mu.Lock()
	defer r.mu.Unlock()
	cfg, err := r.read()
	if err != nil {
		r.log.Error("cannot reload the settings; the node keeps the previous ones", "error", err)
		return
	}
	r.output.level.Set(cfg.LogLevel())
	var checked preflight.Report
	checked.CheckFiles(r.fs, cfg)
	checked.CheckSafeguards(r.fs, cfg, cfg.DataDir())
	for _, o := range checked.Obstacles {
		r.log.Error("the node would not start again", "error", o.Err)
	}
	for _, hold := range checked.Holds {
		r.log.Warn(hold)
	}
	if changed := listChangedKeys(r.running, listValues(cfg)); len(changed) > 0 {
		r.log.Warn("changed settings need a restart", "keys", strings.Join(changed, ","))
	}
	r.log.Info("reloaded", logLevelKey, cfg.LogLevel())
}

// listValues returns the settings that only a restart applies, except for passwords.
func listValues(cfg *config.Config) map[string]string {
	values := map[string]string{}
	for _, e := range cfg.BrokerEntries() {
		if e.Value != nil && e.Name != logLevelKey {
			values[e.Name] = *e.Value
		}
	}
	return values
}

func listChangedKeys(before, after map[string]string) []string {
	changed := maps.Clone(before)
	maps.Copy(changed, after)
	maps.DeleteFunc(changed, func(key, _ string) bool { return before[key] == after[key] })
	return slices.Sorted(maps.Keys(changed))
}
