package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// Path is where a daemon serves its Agent. GET returns a Status, PUT stages the binary in the body, and POST starts a Job with it. PUT and
// POST have the query parameters of a request.
const Path = "/daemon/upgrade"

// maxBinary is the maximum size of a binary, in bytes.
const maxBinary = 1 << 30

// Status is the state of a daemon.
type Status struct {
	// Host has a Digest, an Obstacle and Reloads only if the request has the query parameter "plan".
	Host Host `json:"host"`
	// Busy is true while a job is in progress. Last is the result of the last finished one.
	Busy bool   `json:"busy"`
	Last Result `json:"last"`
	// Unready says what the daemon is waiting for. It is empty if the daemon is ready and connected.
	Unready string                   `json:"unready,omitempty"`
	VMs     map[string]types.VMState `json:"vms,omitempty"`
}

// AgentConfig configures an Agent.
type AgentConfig struct {
	DataDir, Version string
	// Detached is true if a command started the daemon in the background.
	Detached bool
	// StopTimeout is how long the daemon may take to stop.
	StopTimeout time.Duration
	// Describe sets Unready, VMs and Host.Commands.
	Describe func(*Status)
	// Reloads, which may be nil, reports whether the daemon can reload.
	Reloads func(context.Context) bool
}

// Agent upgrades the daemon that it runs in. It runs any binary that it receives, so its caller must admit only root and servers.
type Agent struct {
	cfg AgentConfig
	// binary is the path from which the daemon was started.
	binary string
	digest func() (string, error)
}

// NewAgent returns the agent of this process.
func NewAgent(cfg AgentConfig) *Agent {
	binary, _ := os.Executable() // obstacle reports an empty path
	return &Agent{cfg: cfg, binary: binary, digest: sync.OnceValues(func() (string, error) { return digestOf(selfExe) })}
}

// ServeHTTP serves Path.
func (a *Agent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	st, err := a.status(r.Context(), r.Method != http.MethodGet || r.URL.Query().Has("plan"))
	if err == nil && r.Method != http.MethodGet {
		err = a.change(w, r, &st)
	}
	if err != nil {
		http.Error(w, err.Error(), httpio.Status(err))
		return
	}
	_ = json.NewEncoder(w).Encode(st) // the client may have disconnected
}

func (a *Agent) status(ctx context.Context, plan bool) (st Status, err error) {
	st = Status{Host: Host{Version: a.cfg.Version, Architecture: runtime.GOARCH}, Busy: isBusy(a.cfg.DataDir)}
	st.Last = lastResult(a.cfg.DataDir) // after Busy, because a job stores its result before it unlocks
	a.cfg.Describe(&st)
	if plan {
		st.Host.Obstacle = a.obstacle(ctx)
		st.Host.Reloads = a.cfg.Reloads != nil && a.cfg.Reloads(ctx)
		st.Host.Digest, err = a.digest()
	}
	return st, err
}

// obstacle returns why this daemon cannot replace its binary and restart, or "".
func (a *Agent) obstacle(ctx context.Context) string {
	const byHand = "replace its binary and restart it"
	unit := systemd.Of(ctx, os.Getpid())
	switch manager := packageManagerOf(ctx, a.binary); {
	case manager != "":
		return fmt.Sprintf("%s owns %s: upgrade the package on it", manager, a.binary)
	case os.Geteuid() != 0:
		return "its daemon does not run as root: " + byHand
	case unit == "" && !a.cfg.Detached:
		return "its daemon runs in the foreground: " + byHand
	case unit != "" && unit.Property(ctx, "KillMode") != "process":
		return fmt.Sprintf("a restart of %s kills all its processes: set KillMode=process in that unit", unit)
	case a.binary == "" || unix.Access(filepath.Dir(a.binary), unix.W_OK) != nil:
		return fmt.Sprintf("the directory of its binary %s is not writable: %s", a.binary, byHand)
	}
	return ""
}

// packageManagerOf returns the package manager that installed a file, or "".
func packageManagerOf(ctx context.Context, path string) string {
	for manager, query := range map[string][]string{"dpkg": {"dpkg-query", "--search"}, "rpm": {"rpm", "--query", "--file"}} {
		if path != "" && exec.CommandContext(ctx, query[0], append(query[1:], path)...).Run() == nil { //nolint:gosec // constants and our own path
			return manager
		}
	}
	return ""
}

func (a *Agent) change(w http.ResponseWriter, r *http.Request, st *Status) error {
	req, err := parseRequest(r.URL.Query())
	switch {
	case err != nil:
		return err
	case st.Host.Obstacle != "":
		return errdefs.Conflictf("%s", st.Host.Obstacle)
	case st.Busy:
		return errdefs.Conflictf("another upgrade is in progress: retry when it has finished")
	case r.Method == http.MethodPut:
		return a.stage(r.Context(), req, http.MaxBytesReader(w, r.Body, maxBinary))
	case r.Method == http.MethodPost:
		return a.start(r.Context(), req)
	}
	return errdefs.Unsupportedf("method %.20s is not supported", r.Method)
}

func (a *Agent) staged() string { return sibling(a.binary, "next") }

// stage stores a binary next to the installed one, and checks it.
func (a *Agent) stage(ctx context.Context, req request, body io.Reader) error {
	if err := writeBinary(a.staged(), body); err != nil {
		_, _ = io.Copy(io.Discard, body) // otherwise the sender may see only a broken pipe
		return fmt.Errorf("store the binary: %w", err)
	}
	err := req.checkFile(ctx, a.staged())
	if err != nil {
		_ = os.Remove(a.staged()) // otherwise the next upload replaces it
	}
	return err
}

// checkFile verifies the digest before it runs the file.
func (r request) checkFile(ctx context.Context, path string) error {
	if err := r.checkDigest(path); err != nil {
		return err
	}
	b, err := Inspect(ctx, path)
	switch {
	case err != nil:
		return err
	case b.Architecture != runtime.GOARCH:
		return errdefs.Invalidf("the binary is for %s, but the host's architecture is %s", b.Architecture, runtime.GOARCH)
	case b.Version != r.Version:
		return errdefs.Invalidf("the binary has version %s, but the server's version is %s", b.Version, r.Version)
	}
	return nil
}

func (r request) checkDigest(path string) error {
	digest, err := digestOf(path)
	if err == nil && digest != r.Digest {
		return errdefs.Invalidf("the received binary has the SHA-256 %s instead of %s: the file changed, or the transfer damaged it", digest, r.Digest)
	}
	return err
}

// start starts a job with the staged binary.
func (a *Agent) start(ctx context.Context, req request) error {
	if err := req.checkDigest(a.staged()); err != nil {
		return err
	}
	j := Job{
		ID: req.ID, DataDir: a.cfg.DataDir, Binary: a.binary, Staged: a.staged(), Version: req.Version,
		Unit: systemd.Of(context.WithoutCancel(ctx), os.Getpid()), Args: []string{"resume", "--data-dir", a.cfg.DataDir},
		Timeout: req.Timeout, StopTimeout: a.cfg.StopTimeout, Reload: true,
	}
	if err := j.Prepare(); err != nil {
		return err
	}
	return j.Start()
}
