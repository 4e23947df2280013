package world

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/internal/host"
)

// Program is the main function of chronik. It returns the exit code.
type Program func(ctx context.Context, h host.Host, args []string, stdin io.Reader, stdout, stderr io.Writer) int

// Install sets the program that Machine.Start, Start and Exec run.
func (w *World) Install(p Program) { w.program = p }

// Process is one run of chronik. Goroutines cannot be killed, so a process dies by losing its files and connections.
type Process struct {
	world      *World
	machine    *Machine // nil for the machine of the clients
	hostNumber byte
	isDead     atomic.Bool
	// effectsLeft is the number of writes to disks and sockets after which the process is killed, if it is positive.
	effectsLeft atomic.Int64
	terminate   context.CancelFunc // like SIGTERM
	exited      chan struct{}

	stdout, stderr outputBuffer

	mu    sync.Mutex
	locks map[*fileLock]bool
	code  int
}

// Killed is the exit code of a process that was killed, as in a shell.
const Killed = 137

// Result is what a process has left.
type Result struct {
	Code           int
	Stdout, Stderr string
}

// Output returns both streams.
func (r Result) Output() string { return r.Stdout + r.Stderr }

// Err returns nil if the exit code is 0, and otherwise the output as an error.
func (r Result) Err() error {
	if r.Code == 0 {
		return nil
	}
	return fmt.Errorf("exit code %d:\n%s", r.Code, r.Output())
}

func (w *World) newProcess(m *Machine) *Process {
	return &Process{
		world: w, machine: m, hostNumber: m.hostNumber(), terminate: func() {}, exited: make(chan struct{}),
		locks: map[*fileLock]bool{},
	}
}

// Host returns the machine as the process sees it.
func (p *Process) Host() host.Host {
	return host.Host{
		Memory:       func() int64 { return 1 << 30 },
		FS:           fileTree{p},
		Dial:         p.dial,
		Lookup:       lookUpNothing,
		Listen:       p.listen,
		Hostname:     func() (string, error) { return addressOf(p.hostNumber, 0).IP.String(), nil },
		Now:          p.machine.now,
		NotifyStop:   context.WithCancel,
		NotifyReload: func() (<-chan os.Signal, func()) { return nil, func() {} },
		ReviseDisk:   host.OS().ReviseDisk,

		IsNetworkPrivate: true,
	}
}

func (p *Process) start(args []string, stdin string) {
	ctx, cancel := context.WithCancel(context.Background())
	p.terminate = cancel
	go func() { p.exit(p.world.program(ctx, p.Host(), args, strings.NewReader(stdin), &p.stdout, &p.stderr)) }()
}

// exit releases what the kernel releases at the end of a process. Only the first call has an effect.
func (p *Process) exit(code int) {
	if p.isDead.Swap(true) {
		return
	}
	p.stdout.close()
	p.stderr.close()
	p.world.network.disconnect(p)
	p.mu.Lock()
	p.code = code
	locks := slices.Collect(maps.Keys(p.locks))
	p.mu.Unlock()
	for _, l := range locks {
		_ = l.Close() // a lock in memory cannot fail
	}
	p.terminate()
	close(p.exited)
}

func (p *Process) countEffect() {
	if p.effectsLeft.Add(-1) == 0 {
		p.Kill()
	}
}

// Kill ends the process at once, like SIGKILL.
func (p *Process) Kill() { p.exit(Killed) }

// Terminate asks the process to stop, like SIGTERM.
func (p *Process) Terminate() { p.terminate() }

// HasExited reports whether the process has ended.
func (p *Process) HasExited() bool { return p.isDead.Load() }

// Stderr returns what the process has written to stderr so far.
func (p *Process) Stderr() string { return p.stderr.String() }

// hangTimeout is how long Wait waits.
const hangTimeout = 15 * time.Minute

// Wait waits for the end of the process. A process that hangs fails the test.
func (p *Process) Wait() Result {
	select {
	case <-p.exited:
	case <-time.After(hangTimeout):
		p.world.Errorf("a process has not ended within %v:\n%s", hangTimeout, p.stderr.String())
		p.Kill()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return Result{Code: p.code, Stdout: p.stdout.String(), Stderr: p.stderr.String()}
}

// Command is a run of chronik on the operator's machine.
type Command struct {
	Line  string   // as typed into a shell, with or without "chronik"
	Args  []string // further arguments, which are passed unchanged
	Stdin string
	// KillAfter, unless it is 0, kills the command after that many writes to disks and sockets.
	KillAfter int
}

// repairCommand matches the commands that can put deletions on hold.
var repairCommand = regexp.MustCompile(`\b(recover|repair|raft)\b.*\bapply\b`)

// Start starts a command.
func (w *World) Start(c Command) *Process {
	line := strings.Join(append([]string{c.Line}, c.Args...), " ")
	w.Tracef("$ %s", line)
	if repairCommand.MatchString(line) {
		w.hasRepaired.Store(true)
	}
	if w.OnCommand != nil {
		w.OnCommand(line)
	}
	p := w.newProcess(nil)
	p.effectsLeft.Store(int64(c.KillAfter))
	p.start(append(splitWords(strings.TrimPrefix(c.Line, "chronik ")), c.Args...), c.Stdin)
	return p
}

// Exec runs a command to its end.
func (w *World) Exec(c Command) Result {
	r := w.Start(c).Wait()
	w.Tracef("exit code %d\n%s", r.Code, r.Output())
	return r
}

var shellWord = regexp.MustCompile(`(?:'[^']*'|[^\s'])+`)

// splitWords splits a line as a shell does, if it has no other special character than single quotes.
func splitWords(line string) []string {
	words := shellWord.FindAllString(line, -1)
	for i, word := range words {
		words[i] = strings.ReplaceAll(word, "'", "")
	}
	return words
}

// outputBuffer keeps a stream of a process.
type outputBuffer struct {
	keepBytes int          // unless it is 0, older output may be dropped
	observe   func([]byte) // may be nil

	mu       sync.Mutex
	text     []byte
	isClosed bool
}

func (b *outputBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isClosed {
		return len(p), nil
	}
	if b.observe != nil {
		b.observe(p)
	}
	b.text = append(b.text, p...)
	if b.keepBytes > 0 && len(b.text) > 2*b.keepBytes {
		b.text = slices.Delete(b.text, 0, len(b.text)-b.keepBytes)
	}
	return len(p), nil
}

func (b *outputBuffer) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isClosed = true
}

func (b *outputBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return string(b.text)
}
