package harness

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

// Machine is a simulated host in a lab. It has its own network namespace, data directory and daemon. It shares the processes and files of
// the test host.
type Machine struct {
	Name string
	// Addr is the address at which the other hosts see it.
	Addr netip.Addr
	// Dir contains its data directory and its daemon's log.
	Dir string
	// Ready is what the daemon printed when it became ready.
	Ready Ready
	// Started, if not nil, is called with the PID of each daemon right after the process starts.
	Started func(pid int)

	lab    *Lab
	binary string
	cmd    *exec.Cmd
	// files is the SSH server, whose mount namespace has the host's private files. It is nil until SSH is called.
	files  *exec.Cmd
	starts [][]string
}

// Ready has the fields of a daemon's startup output that tests use.
type Ready struct {
	KeyFile  string               `json:"key_file"`
	Member   *client.Membership   `json:"member"`
	Problems []client.HostProblem `json:"problems"`
}

// labMark is the environment variable that identifies a host's processes, even after their parents exit.
const labMark = "CLOISTER_LAB_MACHINE="

// DataDir returns the host's data directory.
func (m *Machine) DataDir() string { return filepath.Join(m.Dir, "data") }

// settings returns the flags for every start. Each host has its own sandbox address range, so that misrouted packets are noticed.
func (m *Machine) settings() []string {
	return append([]string{
		"--data-dir", m.DataDir(), "--cache-dir", cacheDir(m.lab.tb), "--node-name", m.Name,
		"--network-range", m.Range().String(), "--log-level", "debug",
		"--proxy-drain-delay", "0s",
	}, smallPool(m.lab.tb)...)
}

// Start runs a daemon command, such as up or node, and waits until it is ready. Later flags override earlier ones.
func (m *Machine) Start(args ...string) {
	m.lab.tb.Helper()
	if len(m.starts) == 0 {
		m.linkSentry(args)
	}
	m.starts = append(m.starts, args)
	log, err := os.OpenFile(m.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		m.lab.tb.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	out, in, err := os.Pipe()
	if err != nil {
		m.lab.tb.Fatal(err)
	}
	defer func() { _ = out.Close() }()
	full := append(append([]string{args[0], "-o", "json"}, m.settings()...), args[1:]...)
	m.cmd = exec.Command(m.binary, full...) //nolint:gosec,noctx // our own binary, which outlives the call
	m.cmd.Stdout, m.cmd.Stderr, m.cmd.Env = in, log, append(daemonEnviron(), labMark+m.Dir)
	err = m.lab.inside(m.Name, m.cmd.Start)
	_ = in.Close()
	if err != nil {
		m.lab.tb.Fatal(err)
	}
	if m.Started != nil {
		m.Started(m.PID())
	}
	timer := time.AfterFunc(startTimeout, func() { _ = m.cmd.Process.Kill() })
	defer timer.Stop()
	m.Ready = Ready{}
	if err := json.NewDecoder(out).Decode(&m.Ready); err != nil {
		_ = m.cmd.Wait()
		m.cmd = nil
		m.lab.tb.Fatalf("%s: cloister %s did not become ready: %v\n%s", m.Name, strings.Join(args, " "), err, m.Log())
	}
}

// Use sets the binary for later starts.
func (m *Machine) Use(program string) { m.binary = program }

// Again repeats the last start, with additional arguments.
func (m *Machine) Again(more ...string) {
	m.lab.tb.Helper()
	m.Start(slices.Concat(m.starts[len(m.starts)-1], more)...)
}

// AgainUntilExit repeats the last start of a daemon that is expected to exit, and returns its combined output and exit code.
func (m *Machine) AgainUntilExit(ctx context.Context) (string, int) {
	m.lab.tb.Helper()
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	last := m.starts[len(m.starts)-1]
	return m.Run(ctx, "sh", slices.Concat([]string{"-c", `exec "$0" "$@" 2>&1`, m.binary, last[0]}, m.settings(), last[1:])...)
}

// Upgrade repeats the last start with a private copy of the binary, as if the binary had been replaced.
func (m *Machine) Upgrade() {
	m.lab.tb.Helper()
	to := filepath.Join(m.Dir, "cloister-new")
	raw, err := os.ReadFile(m.binary)
	if err == nil {
		err = os.WriteFile(to, raw, 0o755) //nolint:gosec // it must be executable
	}
	if err != nil {
		m.lab.tb.Fatal(err)
	}
	m.binary = to
	m.Again()
}

// Running reports whether the daemon was started without a later Signal or Kill. It does not detect a crash.
func (m *Machine) Running() bool { return m.cmd != nil }

// PID returns the process ID of the running daemon.
func (m *Machine) PID() int { return m.cmd.Process.Pid }

// LogLines returns the lines of the host's log that contain text. It returns only the last most lines.
func (m *Machine) LogLines(text string, most int) []string {
	var found []string
	for lines := bufio.NewScanner(bytes.NewReader(m.wholeLog())); lines.Scan(); {
		if strings.Contains(lines.Text(), text) {
			found = append(found, lines.Text())
		}
	}
	return found[max(len(found)-most, 0):]
}

func (m *Machine) logFile() string { return filepath.Join(m.Dir, "test.log") }

// wholeLog returns what the host's daemons have logged: first those in the foreground, and then the detached ones.
func (m *Machine) wholeLog() []byte {
	foreground, _ := os.ReadFile(m.logFile())                              // missing before the first start
	detached, _ := os.ReadFile(filepath.Join(m.DataDir(), "cloister.log")) // likewise
	return append(foreground, detached...)
}

// Log returns the last 32 KiB of the host's log, without debug messages.
func (m *Machine) Log() string {
	const most = 32 << 10
	var kept []byte
	for line := range bytes.Lines(m.wholeLog()) {
		if !bytes.Contains(line, []byte(`"level":"DEBUG"`)) {
			kept = append(kept, line...)
		}
	}
	return string(kept[max(len(kept)-most, 0):])
}

// Signal sends a signal to the daemon and waits for it to exit. Its sandboxes keep running.
func (m *Machine) Signal(sig os.Signal) {
	m.lab.tb.Helper()
	if err := m.cmd.Process.Signal(sig); err != nil {
		m.lab.tb.Fatal(err)
	}
	_ = m.cmd.Wait() // the exit status does not matter
	m.cmd = nil
}

// Kill kills all processes of the host, including sandboxes, to simulate a power failure.
func (m *Machine) Kill() {
	m.lab.tb.Helper()
	end(m.lab.tb, m.Dir)
	if m.cmd != nil {
		_ = m.cmd.Wait() // it was killed
		m.cmd = nil
	}
	if m.files != nil {
		_ = m.files.Wait() // likewise
		m.files = nil
	}
}

// end kills a host's processes until none remain. It repeats because processes may be starting, or slow to exit.
func end(tb testing.TB, dir string) {
	tb.Helper()
	var left []int
	if !polltest.Within(20*time.Second, func() bool {
		if left = processesOf(dir); len(left) > 0 {
			killAll(left, syscall.SIGKILL)
			thawContainers(dir)
		}
		return len(left) == 0
	}) {
		tb.Errorf("processes of %s did not exit: %v", dir, left)
	}
}

// Stop freezes all processes of the host with SIGSTOP. Connections stay open, but get no responses.
func (m *Machine) Stop() {
	m.lab.tb.Helper()
	pids := processesOf(m.Dir)
	killAll(pids, syscall.SIGSTOP)
	// Signals are asynchronous, so a process can still respond until it has stopped.
	polltest.UntilWithin(m.lab.tb, stopTimeout, "the processes of "+m.Name+" to stop", func() bool { return !slices.ContainsFunc(pids, running) })
}

// stopTimeout limits the wait for SIGSTOP to take effect.
const stopTimeout = 10 * time.Second

// running reports whether a process has a thread that is neither stopped nor dead.
func running(pid int) bool {
	threads, _ := procfs.AllThreads(pid) // none if it has exited
	return slices.ContainsFunc(threads, func(thread procfs.Proc) bool {
		stat, err := thread.Stat()
		return err == nil && !strings.ContainsAny(stat.State, "TtZX")
	})
}

// Cont undoes Stop.
func (m *Machine) Cont() { killAll(processesOf(m.Dir), syscall.SIGCONT) }

// Client returns a client that uses the daemon's local socket.
func (m *Machine) Client() *client.Client {
	return client.NewLocal(filepath.Join(m.DataDir(), "cloister.sock"))
}

// CLI runs a CLI command on the host and returns its standard output and exit code.
func (m *Machine) CLI(ctx context.Context, args ...string) (string, int) {
	m.lab.tb.Helper()
	return m.Run(ctx, m.binary, append([]string{"--data-dir", m.DataDir()}, args...)...)
}

// Run runs a command on the host and returns its standard output and exit code.
func (m *Machine) Run(ctx context.Context, name string, args ...string) (string, int) {
	m.lab.tb.Helper()
	var out, errOut bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...) //nolint:gosec // the test's own command
	cmd.Stdout, cmd.Stderr, cmd.Env = &out, &errOut, append(os.Environ(), labMark+m.Dir)
	if err := m.lab.inside(m.Name, cmd.Start); err != nil {
		m.lab.tb.Fatalf("%s: run %s: %v", m.Name, name, err)
	}
	_ = cmd.Wait() // the caller checks the exit code
	if errOut.Len() > 0 {
		m.lab.tb.Logf("%s: %s %v: %s", m.Name, filepath.Base(name), args, errOut.Bytes())
	}
	return out.String(), cmd.ProcessState.ExitCode()
}

// Pipe starts a command on the host, and returns its standard input and output. Its standard error goes to the test's log.
func (m *Machine) Pipe(ctx context.Context, name string, args ...string) (io.WriteCloser, io.Reader) {
	m.lab.tb.Helper()
	cmd := exec.CommandContext(ctx, name, args...) //nolint:gosec // the test's own command
	cmd.Stderr, cmd.Env = m.lab.tb.Output(), append(os.Environ(), labMark+m.Dir)
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, m.lab.inside(m.Name, cmd.Start)); err != nil {
		m.lab.tb.Fatalf("%s: run %s: %v", m.Name, name, err)
	}
	m.lab.tb.Cleanup(func() { _ = cmd.Wait() }) // the caller checks the output
	return in, out
}

// Processes returns the IDs of the host's processes, including those of sandboxes.
func (m *Machine) Processes() []int { return processesOf(m.Dir) }

// Dial connects from the host to an address, which must be numeric.
func (m *Machine) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	var c net.Conn
	err := m.lab.inside(m.Name, func() (err error) {
		c, err = (&net.Dialer{}).DialContext(ctx, network, address)
		return err
	})
	return c, err
}

// Listen opens a TCP listener on the host.
func (m *Machine) Listen(ctx context.Context, address string) (net.Listener, error) {
	var l net.Listener
	err := m.lab.inside(m.Name, func() (err error) {
		l, err = (&net.ListenConfig{}).Listen(ctx, "tcp", address)
		return err
	})
	return l, err
}

// ListenPacket opens a UDP socket on the host.
func (m *Machine) ListenPacket(ctx context.Context, address string) (net.PacketConn, error) {
	var c net.PacketConn
	err := m.lab.inside(m.Name, func() (err error) {
		c, err = (&net.ListenConfig{}).ListenPacket(ctx, "udp", address)
		return err
	})
	return c, err
}

// HTTP returns a client that connects from the host, to numeric addresses only. The caller must close its idle connections.
func (m *Machine) HTTP() *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: m.Dial}}
}

// remove kills the host's processes and deletes its files.
func (m *Machine) remove() {
	tb := m.lab.tb
	if tb.Failed() {
		tb.Logf("end of the log of %s:\n%s", m.Name, m.Log())
	}
	m.Kill()
	if err := m.lab.inside(m.Name, func() error { purge(tb, m.Dir); return nil }); err != nil {
		tb.Errorf("purge %s: %v", m.Name, err)
	}
}

// purge deletes a host's directory and everything that its daemon owns. The daemon must not be running.
func purge(tb testing.TB, dir string) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	data := filepath.Join(dir, "data")
	if _, err := os.Stat(data); err == nil {
		cmd := exec.CommandContext(ctx, Binary(tb), "down", "--purge", "--force", "--data-dir", data) //nolint:gosec // our own binary
		if out, err := cmd.CombinedOutput(); err != nil {
			tb.Errorf("purge %s: %v\n%s", data, err, out)
		}
	}
	unmount(tb, data)
	if err := os.RemoveAll(dir); err != nil {
		tb.Error(err)
	}
}

// processesOf returns the processes of the host with the given directory.
func processesOf(dir string) []int {
	pids := slices.Collect(maps.Values(containersOf(dir))) // belongsTo cannot recognize them
	all, _ := procfs.AllProcs()                            // tests need /proc anyway
	for _, p := range all {
		if p.PID != os.Getpid() && belongsTo(p.PID, dir) {
			pids = append(pids, p.PID)
		}
	}
	return pids
}

// belongsTo reports whether a process has a host's labMark in its environment, or the host's directory in its arguments. Sandboxes match only
// the latter, because they do not inherit the environment.
func belongsTo(pid int, dir string) bool {
	environ, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "environ")) // empty if the process has exited
	cmdline, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "cmdline")) // likewise
	return bytes.Contains(environ, []byte(labMark+dir+"\x00")) || bytes.Contains(cmdline, []byte(dir+"/"))
}

func killAll(pids []int, sig syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, sig) // it may have exited already
	}
}

// Namespace returns the path of the host's network namespace.
func (m *Machine) Namespace() string { return filepath.Join(netnsDir, m.lab.prefix+m.Name) }
