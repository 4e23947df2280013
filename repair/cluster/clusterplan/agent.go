package clusterplan

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/tick"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/waitlock"
	"chronik.dev/chronik/raftdump"
)

// Process is the node around an Agent.
type Process interface {
	// Describe returns the state of the node.
	Describe() stats.Process
	// Interrupt makes the node close its broker, or end its startup. It then calls Agent.Hold.
	Interrupt()
	// CallPeer sends a request to the Agent.Handle of another node.
	CallPeer(ctx context.Context, address string, request []byte) ([]byte, error)
	// ElectUnclean makes unclean elections.
	ElectUnclean(ctx context.Context, partitions []ident.PartitionName)
}

// AgentOptions configure an Agent. All fields are required.
type AgentOptions struct {
	FS       vfs.FS
	Config   *config.Config
	Process  Process
	Broker   func() Broker // returns nil unless the broker is open
	Callers  *peer.Callers // of the node's peer listener
	Logger   *slog.Logger
	Tool     string          // the version of the binary
	ExitCode func(error) int // of an error
}

// Agent is the part of a running node that takes part in recoveries, and that coordinates those for which its admin
// endpoint is asked. It outlives the broker.
type Agent struct {
	opts    AgentOptions
	dir     directory
	token   string
	created time.Time
	cluster *Cluster
	wake    chan struct{} // holds a value while Hold has something new to look at

	planning waitlock.Mutex // held while a plan is made for the admin endpoint, because that reads all disks
	rows     rowCache
	plans    planCache

	followUpMu  waitlock.Mutex // held while the follow-up changes, or is carried out
	followUpDue chan struct{}  // holds a value if Run has a new follow-up

	mu          sync.Mutex // guards the fields below
	isHolding   bool       // Hold is running
	stopCause   error      // why the node cannot start; nil if it may
	haltedFor   string     // an attempt
	haltedUntil time.Time
	applyFailed string
	clusterID   string // see findClusterID
	job         *job
}

// NewAgent returns the agent of a node.
func NewAgent(o AgentOptions) *Agent {
	a := &Agent{opts: o, token: rand.Text(), created: time.Now(), wake: make(chan struct{}, 1)}
	a.followUpDue = make(chan struct{}, 1)
	a.dir = directory{
		fs: o.FS, path: o.Config.DataDir(), tool: o.Tool, isRunning: true,
		settings: &config.NodeFiles{Config: o.Config, Files: []string{raftdump.SettingsPlaceholder}},
	}
	a.cluster = &Cluster{tool: o.Tool, survey: func(ctx context.Context) (*survey, error) {
		return a.survey(ctx, opStatus, statusTimeout), nil
	}}
	a.cluster.runner = config.FindRunner(o.FS, o.Config.DataDir())
	if url := o.Config.ArchiveURL(); url != "" {
		a.cluster.restoreStep = advice.Command("archive rehearse", url).
			OptionalFlag("--key-file", o.Config.ArchiveKeyFile()).Switch("--plan")
	}
	a.cluster.coordinator = o.Config.NodeID()
	a.cluster.maxLag = time.Duration(o.Config.ReplicaLagTimeMaxMs()) * time.Millisecond
	return a
}

// Token returns the random ID of this process; see stats.NodeRow.
func (a *Agent) Token() string { return a.token }

// Handle answers the request of another node.
func (a *Agent) Handle(ctx context.Context, encoded []byte) []byte {
	r := &request{}
	var resp *response
	err := json.Unmarshal(encoded, r)
	if err == nil {
		resp, err = a.call(ctx, r)
	}
	if err == nil {
		encoded, err = json.Marshal(resp)
	}
	if err != nil {
		encoded, _ = json.Marshal(response{Failure: a.failureOf(err)}) // a string and a number cannot fail
	}
	return encoded
}

func (a *Agent) failureOf(err error) *Failure {
	if err == nil {
		return nil
	}
	return &Failure{Message: err.Error(), Code: a.opts.ExitCode(err)}
}

// call answers a request of this node or another one.
func (a *Agent) call(ctx context.Context, r *request) (resp *response, err error) {
	resp = &response{}
	switch r.Op {
	case opStatus:
	// The status is added to the response below.
	case opRow:
		return &response{Status: a.statusWithRow()}, nil
	case opExamine:
		resp.Examination, err = a.examine(ctx, r)
	case opHoldings:
		resp.Copies, err = a.readHoldings(r)
	case opOffers:
		err = a.dir.findOffers(ctx, r, resp)
	case opArchiveOwner:
		resp.ClusterID, err = a.dir.findArchiveOwner(ctx)
	case opArchived:
		err = a.dir.listArchived(ctx, r, resp)
	case opWatchArchive:
		err = a.dir.watchArchive(ctx, r, resp)
	case opSkipArchive:
		if b := a.opts.Broker(); b != nil {
			_, err = b.SkipArchive(ctx, r.Partitions)
		}
	case opReadFollowUp:
		resp.FollowUp = a.dir.followUpFile().Read()
	case opStoreFollowUp, opDoFollowUp, opEndFollowUp:
		err = a.handleFollowUp(ctx, r, resp)
	case opCheckClaims, opStoreOutcome, opReadShortfalls:
		err = a.handleOutcome(r, resp)
	case opReadPossibleLosses, opAcceptPossibleLosses:
		err = a.handlePossibleLosses(r, resp)
	case opRaft:
		resp.Examination, err = a.examineRaft(ctx)
	case opElect:
		a.opts.Process.ElectUnclean(ctx, r.Partitions)
	case opAnnounce, opInvite:
		for _, address := range r.Members {
			a.opts.Callers.Add(peer.Caller{
				Address: address, IsInvitation: r.Op == opInvite, Member: r.Commit.Member, Commit: r.Commit.Index,
			})
		}
		return resp, nil
	case opHalt, opExtend, opResume:
		a.changeHalt(r)
	case opStage:
		if a.status().HaltedFor != r.Attempt || r.Staged == nil || r.Staged.Attempt != r.Attempt {
			return nil, exit.Errorf(exit.Stale, "it has started again, or another command has stopped it")
		}
		a.opts.Logger.Warn("staging a recovery", "plan", r.Staged.Plan)
		resp.Examination, err = a.dir.stage(r)
	case opDecide:
		err = a.dir.decide(r)
		if a.dir.readStaged().IsPending() {
			a.opts.Process.Interrupt() // in case its halt has expired while it staged the plan
		}
		a.wakeHold()
	default:
		err = exit.Errorf(exit.Version, "its release does not know the request %q; upgrade it", r.Op)
	}
	if err != nil {
		return nil, &exit.Error{Code: a.opts.ExitCode(err), Err: err}
	}
	resp.Status = a.status()
	return resp, nil
}

func (a *Agent) status() *status {
	cfg := a.opts.Config
	s := &status{Process: a.opts.Process.Describe(), Addresses: cfg.Peers(), Staged: a.dir.readStaged()}
	s.IsYoung = time.Since(a.created) <= firstElectionTime
	s.HasFollowUp = a.dir.followUpFile().Exists()
	s.HasShortfall = a.hasShortfall()
	if b := a.opts.Broker(); b != nil {
		s.HasPossibleLoss = len(b.ListPossibleLosses()) > 0
		s.AwaitsArchive = b.AwaitsArchive()
	}
	s.IsApplying = a.isApplying()
	address := s.PeerAddress
	a.mu.Lock()
	switch {
	case a.haltedFor != "" || (a.isHolding && s.Staged.IsPending()):
		s.Process = stats.Process{State: stats.StateInRecovery, Reason: describeStaged(s.Staged)}
	case a.isHolding && a.stopCause != nil:
		s.Process = stats.Process{State: stats.StateStopped, Reason: a.stopCause.Error()}
	}
	if s.IsApplying {
		s.AppliedPlan = a.job.order.Plan
	}
	if a.isHolding {
		s.HaltedFor, s.ApplyFailed = a.haltedFor, a.applyFailed
	}
	a.mu.Unlock()
	s.PeerAddress = address
	if s.ClusterID == "" && len(s.Addresses) > 0 {
		s.Contacts = a.findContacts()
	}
	s.Row = stats.NodeRow{
		Node: cfg.NodeID(), State: s.State, Reason: s.Reason, Raft: unknown, WAL: unknown, Damage: unknown,
		Process: a.token, Admin: describeAdminEndpoint(cfg, address), ClusterID: s.ClusterID,
	}
	if s.ClusterID == "" {
		// The broker is not open, and a read-only context must still recognize its cluster.
		if info, err := datadir.Inspect(unlocked{a.dir.fs}, a.dir.path); err == nil && !info.Bootstrapping {
			s.Row.ClusterID = info.Identity.ClusterID
		}
	}
	for _, l := range cfg.Listeners() {
		s.Row.Kafka = append(s.Row.Kafka, l.Address())
	}
	describeOpenFiles(s)
	return s
}

// describeAdminEndpoint returns stats.NodeRow.Admin. The host that the node advertises to clients replaces a wildcard,
// because its certificate has that name.
func describeAdminEndpoint(cfg *config.Config, peerAddress string) string {
	host, port, err := net.SplitHostPort(cfg.AdminListener())
	if err != nil || port == "0" {
		return ""
	}
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host, _, _ = net.SplitHostPort(peerAddress)
		if advertised := cfg.Advertised(cfg.Listeners(), host); len(advertised) > 0 {
			host = advertised[0].Host
		}
	}
	if cfg.AdminTLS() != nil {
		return "https://" + net.JoinHostPort(host, port)
	}
	return "http://" + net.JoinHostPort(host, port)
}

func describeStaged(staged *datadir.StagedRecovery) string {
	switch {
	case !staged.IsPending():
		return "a recovery has stopped it"
	case staged.Decision == datadir.Undecided:
		return fmt.Sprintf("plan %s is staged, and node %d has not decided about it", staged.Plan, staged.Decider)
	case staged.Finished == datadir.Hold && staged.Decision == datadir.Hold:
		return fmt.Sprintf("plan %s was applied with --no-start", staged.Plan)
	}
	return "it is carrying out plan " + staged.Plan
}

func (a *Agent) changeHalt(r *request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case r.Attempt == "" || (r.Op != opHalt && a.haltedFor != r.Attempt):
		// Only the attempt that has halted the node may extend or end the halt.
	case r.Op == opResume:
		a.haltedFor, a.stopCause = "", nil
		a.wakeHold()
	default:
		a.haltedFor, a.haltedUntil = r.Attempt, time.Now().Add(haltLease)
		a.opts.Process.Interrupt()
	}
}

func (a *Agent) wakeHold() {
	tick.Wake(a.wake)
}

// IsClaimed reports whether a recovery needs the data directory, so that the node must call Hold before it starts.
func (a *Agent) IsClaimed() bool {
	a.mu.Lock()
	isHalted := a.haltedFor != ""
	a.mu.Unlock()
	return isHalted || a.dir.readStaged().IsPending()
}

// holdInterval is how often a node with a staged recovery asks for its decision, or repeats a repair that has failed.
const holdInterval = time.Second

// Hold returns when the node may start, or when ctx ends. The broker must be closed. If stopCause is not nil, the node
// cannot start as it is, and waits for a recovery. Hold tells report what the node waits for.
func (a *Agent) Hold(ctx context.Context, stopCause error, report func(reason string)) {
	a.mu.Lock()
	a.isHolding, a.stopCause = true, stopCause
	a.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	var commit raftdump.Commit
	if stopCause != nil {
		commit = raftdump.ReadCommit(unlocked{a.dir.fs}, a.dir.path, a.opts.Config.NodeID())
	}
	var announcer sync.WaitGroup
	announcer.Go(func() { a.keepAnnouncing(ctx, commit) })
	defer announcer.Wait()
	defer cancel()
	for !a.advance(ctx) {
		report(a.status().Reason)
		select {
		case <-ctx.Done():
			return
		case <-a.wake:
		case <-time.After(holdInterval):
		}
	}
}

// advance carries out what has been decided, and reports whether the node may start.
func (a *Agent) advance(ctx context.Context) (mayStart bool) {
	var err error
	staged := a.dir.readStaged()
	wasPending := staged.IsPending()
	if wasPending {
		if !staged.Decides && staged.Finished == staged.Decision {
			decision := a.survey(ctx, opStatus, statusTimeout).latestDecision(staged.Attempt)
			err = a.dir.decide(&request{Attempt: staged.Attempt, Decision: decision})
		}
		if err == nil {
			err = a.dir.carryOut()
		}
	}
	// No plan is staged between this check and the end of the halt.
	a.dir.filesMu.Lock()
	defer a.dir.filesMu.Unlock()
	staged = a.dir.readStaged()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.applyFailed = ""
	if err != nil {
		a.applyFailed = err.Error()
	}
	if staged.IsPending() {
		return false
	}
	if wasPending && staged != nil {
		a.opts.Logger.Warn("the staged recovery has ended", "plan", staged.Plan, "decision", staged.Decision)
		a.stopCause = nil
		tick.Wake(a.followUpDue)
	}
	if time.Now().After(a.haltedUntil) || (staged != nil && staged.Attempt == a.haltedFor) {
		a.haltedFor = ""
	}
	a.isHolding = a.haltedFor != "" || a.stopCause != nil
	return !a.isHolding
}
