package upgrade

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// transferTimeout limits the transfer of a binary to one host.
	transferTimeout = 30 * time.Minute
	// rollbackAllowance is how long a host may stay unreachable after its health timeout.
	rollbackAllowance = DefaultTimeout + 2*time.Minute
	uncordonTimeout   = 10 * time.Second
)

// Rollout upgrades a cluster through the Unix socket of one of its servers.
type Rollout struct {
	DataDir string
	To      Binary
	// Timeout is how long each host may take to become healthy.
	Timeout time.Duration
	// WaitCommands is how long to wait for the open commands of each host.
	WaitCommands time.Duration
	// Notify receives progress messages.
	Notify func(h Host, text string)
}

// pending is the job that a rollout is waiting for. It is stored, so that the next rollout waits for it after an interruption.
type pending struct {
	Host     Host      `json:"host"`
	ID       string    `json:"id"`
	Deadline time.Time `json:"deadline"`
}

// Resume locks out other rollouts until unlock is called. It waits for the host that an interrupted rollout left, and returns that host's
// failure.
func (r *Rollout) Resume(ctx context.Context) (unlock func(), err error) {
	lock, err := tryLock(r.DataDir, rolloutLock)
	if err != nil {
		return nil, err
	}
	var p pending
	if readState(r.DataDir, pendingFile, &p) == nil {
		r.Notify(p.Host, "waiting for the upgrade that an earlier command started")
		err = r.await(ctx, p)
	}
	_ = r.uncordon(ctx)                             // Plan reports a server that does not respond
	if err != nil && !errors.Is(err, errNoResult) { // the job may never have started, and the plan shows the host's state
		return nil, errors.Join(fmt.Errorf("the upgrade stopped at %s: %w", p.Host, err), lock.Close())
	}
	return func() { _ = lock.Close() }, nil
}

// Plan queries the hosts and returns the plan. A binary of another architecture is expected to have the server's version, which each host
// verifies.
func (r *Rollout) Plan(ctx context.Context) ([]Step, error) {
	var hosts []Host
	switch err := local(r.DataDir, hostsPath).call(ctx, http.MethodGet, nil, nil, &hosts); {
	case errors.Is(err, errdefs.ErrUnsupported):
		return nil, errdefs.Conflictf("the server runs version 0.2 or earlier, which cannot upgrade itself: replace its binary and restart it, then run this command again")
	case errors.Is(err, errdefs.ErrUnavailable):
		return nil, errdefs.Unavailablef("the server on %s does not respond: start it with `cloister resume`: %v", r.DataDir, err)
	case err != nil:
		return nil, err
	}
	if !slices.ContainsFunc(hosts, func(h Host) bool { return h.Architecture == r.To.Architecture }) {
		return nil, errdefs.Invalidf("%s is a binary for %s, but no connected host has that architecture", r.To.Path, r.To.Architecture)
	}
	if r.To.Version == "" {
		r.To.Version = Order(hosts)[0].Version
	}
	return Plan(hosts, r.To), nil
}

// Run upgrades the hosts of a plan in order, and stops at the first failure. Preconditions: Resume has succeeded.
func (r *Rollout) Run(ctx context.Context, steps []Step) error {
	for _, s := range steps {
		if s.Action != ActionUpgrade {
			continue
		}
		err := r.upgrade(ctx, s.Host)
		if s.node() != "" {
			err = errors.Join(err, r.uncordon(ctx))
		}
		if err != nil {
			return fmt.Errorf("the upgrade stopped at %s: %w", s.Host, err)
		}
		r.Notify(s.Host, "healthy with "+r.To.Version)
	}
	return nil
}

func (r *Rollout) agent(h Host) endpoint {
	return local(r.DataDir, hostsPath+"/"+string(h.Role)+"/"+h.ID)
}

func (r *Rollout) upgrade(ctx context.Context, h Host) error {
	req := request{ID: rand.Text(), Version: r.To.Version, Digest: r.To.Digest, Timeout: r.Timeout}
	r.Notify(h, "sending the binary")
	if err := r.send(ctx, h, req); err != nil {
		return err
	}
	if r.WaitCommands > 0 || !h.Reloads {
		if err := r.agent(h).awaitCommands(ctx, r.WaitCommands, func(text string) { r.Notify(h, text) }); err != nil {
			return err
		}
	}
	if err := r.awaitQuorum(ctx, h); err != nil {
		return err
	}
	p := pending{Host: h, ID: req.ID, Deadline: time.Now().Add(2*r.Timeout + rollbackAllowance)} // builds have one timeout to finish
	if err := writeState(r.DataDir, pendingFile, p); err != nil {
		return err
	}
	if h.node() != "" {
		api := localAPI(r.DataDir)
		defer api.Close()
		if err := Cordon(ctx, api, h.node()); err != nil {
			return err
		}
	}
	if h.Reloads {
		r.Notify(h, "reloading; sandboxes and open commands continue")
	} else {
		r.Notify(h, "restarting; sandboxes continue to run")
	}
	err := r.agent(h).call(ctx, http.MethodPost, req.query(), nil, new(Status))
	if err != nil && !errors.Is(err, errdefs.ErrUnavailable) { // the daemon may stop before its response arrives
		return err
	}
	return r.await(ctx, p)
}

// isLocal reports whether a host is the server that the rollout runs on.
func (r *Rollout) isLocal(h Host) bool {
	file, err := store.ReadPeerFile(datadir.StoreDir(r.DataDir))
	return h.Role == types.RoleServer && (err != nil || file.ID == h.ID) // a single server has no such file
}

// awaitQuorum waits until the other servers can do without a host. The server that was upgraded before it may still be catching up.
func (r *Rollout) awaitQuorum(ctx context.Context, h Host) error {
	if h.Role != types.RoleServer {
		return nil
	}
	api := localAPI(r.DataDir)
	defer api.Close()
	return AwaitQuorum(ctx, api, h.ID, r.Timeout, func(text string) { r.Notify(h, text) })
}

func (r *Rollout) send(ctx context.Context, h Host, req request) error {
	f, err := os.Open(r.To.Path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened for reading
	ctx, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	if err := r.agent(h).call(ctx, http.MethodPut, req.query(), f, new(Status)); err != nil {
		return fmt.Errorf("send the binary: %w", err)
	}
	return nil
}

// await waits for a job and returns its error. Unless ctx is done first, the job is no longer pending afterwards.
func (r *Rollout) await(ctx context.Context, p pending) error {
	for {
		last, err := r.result(ctx, p.Host)
		if ctx.Err() == nil && (err == nil || time.Now().After(p.Deadline)) {
			_ = os.Remove(filepath.Join(r.DataDir, Dir, pendingFile)) // otherwise the next rollout reports the result again
			if err != nil {
				return fmt.Errorf("it has not reported a result (%w): check `cloister status` and `cloister logs` on it", err)
			}
			return last.Of(p.ID)
		}
		if !retry.Wait(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
}

// result returns a host's last result, or an error if a job is in progress or the host is unreachable.
func (r *Rollout) result(ctx context.Context, h Host) (Result, error) {
	if r.isLocal(h) { // works although the rollback has failed
		return Await(ctx, r.DataDir)
	}
	st, err := r.agent(h).status(ctx)
	if err == nil && st.Busy {
		err = errors.New("its upgrade is still in progress")
	}
	return st.Last, err
}

// uncordon returns the nodes that an upgrade has cordoned to service, also after an interruption.
func (r *Rollout) uncordon(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), uncordonTimeout)
	defer cancel()
	api := localAPI(r.DataDir)
	defer api.Close()
	return Uncordon(ctx, api)
}
