package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/rpc/gossip"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// waiting is a launched host that is not in a cluster yet.
type waiting struct {
	cfg  *config.Config
	o    *Options
	held *datadir.Lock
	log  *slog.Logger
	// node is the ID of the host's node, and local runs it. Only run sets them, unless the host is server-only.
	node  types.NodeID
	local *localNode

	mu     sync.Mutex
	status string
}

const (
	// targetGrace is how long the founder waits for an existing cluster, and how long other hosts wait before they report that they are
	// waiting.
	targetGrace = 3 * time.Second
	// createGrace replaces targetGrace with --create. It exceeds the interval at which members dial a host that they have lost.
	createGrace = 8 * time.Second
	// joinRetryInterval is the retry interval for joining through an unreachable server.
	joinRetryInterval = time.Second
)

// run waits until the host has joined a cluster or must create one.
func (w *waiting) run(ctx context.Context, record Record) error {
	if !w.cfg.ServerOnly {
		if err := w.chooseNodeID(ctx); err != nil {
			return err
		}
		w.local = newLocalNode()
	}
	c, err := OpenPool(w.cfg, record, w.log, nil)
	if err != nil {
		return err
	}
	c.Notice = func() gossip.Notice {
		return gossip.Notice{Name: w.cfg.NodeName, Version: w.o.Version, LaunchedAt: record.LaunchedAt, Creates: c.currentRecord().Creates}
	}
	var loops sync.WaitGroup
	loopCtx, stop := context.WithCancel(ctx)
	defer func() { // in this order, so that the daemon can reuse the ports
		stop()
		loops.Wait()
		_ = c.peers.Close() // nothing to flush
	}()
	socket, err := datadir.Listen(ctx, datadir.SocketPath(w.cfg.DataDir))
	if err != nil {
		return err
	}
	loops.Go(func() { c.Run(loopCtx) })
	if w.local != nil {
		loops.Go(func() { w.runLocal(loopCtx) })
	}
	loops.Go(func() {
		if err := serve(loopCtx, socket, w.handler(c)); err != nil {
			w.log.WarnContext(ctx, "cannot serve the launch status on the local socket", slog.Any("err", err))
		}
	})
	return w.await(ctx, c)
}

func (w *waiting) await(ctx context.Context, c *Pool) error {
	record := c.currentRecord()
	began, tick := time.Now(), time.NewTicker(joinRetryInterval)
	defer tick.Stop()
	later, grace := latecomers{}, targetGrace
	if record.Creates {
		grace = createGrace
	}
	for {
		patient := time.Since(began) < grace
		record.Creates = c.stillCreates()
		v, err := Decide(&record, w.cfg.NodeName, c.peers.Peers(), c.targets.List(), patient)
		if err == nil {
			err = later.refusal(c.targets.List())
		}
		switch {
		case err != nil:
			return err
		case v.Create:
			return errors.Join(c.setServers(cmp.Or(record.Servers, defaultServers)), auth.Remove(filepath.Join(w.cfg.DataDir, join.IdentityDir))) // left by an unfinished join
		case len(v.Servers) > 0:
			if err = w.joinInAnyRole(ctx, v.Servers, &record); err == nil {
				return c.setServers(record.Servers)
			}
			if !errors.Is(err, errdefs.ErrUnavailable) {
				return err
			}
			v.Status = "found a cluster, but its server is not responding yet: " + err.Error()
		}
		if !patient {
			w.setStatus(v.Status)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		case <-c.peers.Changed():
		}
	}
}

// latecomers are the targets that did not reject the token when they were first dialed.
type latecomers map[string]bool

// refusal returns the error of a target that was already running and rejects this host's token. If a target starts later with another
// token, the mistake is more likely there, so this host continues to wait.
func (l latecomers) refusal(targets []gossip.Target) error {
	for _, t := range targets {
		switch {
		case !errors.Is(t.Err, errdefs.ErrDenied):
			l[t.Host] = l[t.Host] || t.Tried
		case !l[t.Host]:
			return t.Err
		}
	}
	return nil
}

// joinInAnyRole joins as a server if the host's launch ID has a seat, and otherwise as a node. Without --servers, a host whose settings or
// firewall suit only a node becomes one.
func (w *waiting) joinInAnyRole(ctx context.Context, servers []string, r *Record) error {
	if w.o.Servers != 0 && r.Number > w.o.Servers {
		return w.join(ctx, servers, r, 0)
	}
	unfit := w.join(ctx, servers, r, r.Number)
	if !errors.Is(unfit, errdefs.ErrInvalid) || w.o.Servers != 0 || r.Number > r.Servers {
		return unfit
	}
	if err := w.join(ctx, servers, r, 0); err != nil {
		return fmt.Errorf("%w (this host cannot be a server either: %s)", err, unfit.Error())
	}
	w.log.WarnContext(ctx, "joined as a node instead of a server", slog.Any("err", unfit))
	w.o.Warn(fmt.Sprintf("warning: this host joined as a node, not as a server: %v\n"+
		"To make it a server, correct that, run `cloister down`, and launch it with --servers %d.", unfit, r.Servers))
	return os.RemoveAll(filepath.Join(w.cfg.DataDir, join.StagingDir))
}

// quietJoin is how long a server may wait for its turn to join before the host reports that it is waiting.
const quietJoin = 30 * time.Second

// join requests an invitation from the servers and joins with it. seat is the number for RequestInvite.
func (w *waiting) join(ctx context.Context, servers []string, r *Record, seat uint32) error {
	began := time.Now()
	notify := func(message string) {
		if time.Since(began) > quietJoin || strings.Contains(message, "server approve") { // the operator must act
			w.setStatus("found a cluster; " + message)
		}
	}
	return joinByToken(ctx, servers, r, seat, func(o join.Options) error {
		o.Version, o.Notify, o.Node = w.o.Version, notify, w.node
		return join.WithLock(ctx, w.cfg, w.held, o)
	})
}

// joinByToken tries each server in turn until the host has joined or is rejected. It sets r.Servers to the cluster's choice.
func joinByToken(ctx context.Context, servers []string, r *Record, seat uint32, try func(join.Options) error) error {
	var errs []error
	for _, at := range servers {
		invite, err := RequestInvite(ctx, at, r.Key, seat)
		if err == nil {
			o := join.Options{Server: at, Token: invite.Token, Number: r.Number}
			if r.Servers = invite.Servers; seat > 0 && seat <= invite.Servers {
				o.Role = string(types.RoleServer)
			}
			err = try(o)
		} else {
			err = join.InviteError(at, err)
		}
		if err == nil || !errors.Is(err, errdefs.ErrUnavailable) {
			return err
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (w *waiting) setStatus(waits string) {
	w.mu.Lock()
	news := waits != w.status
	w.status = waits
	w.mu.Unlock()
	if news {
		w.log.Info("waiting for the cluster", slog.String("for", waits))
		w.o.Notify(waits)
		w.resumeLocal()
	}
}

// handler serves the Unix socket while the host is waiting.
func (w *waiting) handler(c *Pool) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+client.LocalTargetsPath, c.ServeTargets)
	mux.HandleFunc("GET "+client.LocalHostPath, func(rw http.ResponseWriter, _ *http.Request) {
		w.mu.Lock()
		m := client.LocalHost{
			Name: w.cfg.NodeName, Waits: w.status, Targets: []client.LaunchTarget{}, Peers: []client.LaunchPeer{}, Connections: []client.Tunnel{}, Names: []client.DNSName{},
			Addresses: client.AddressPool{Prefixes: []string{}, Reason: "this host is not in a cluster yet"},
		}
		w.mu.Unlock()
		c.Describe(&m)
		_ = httpio.JSON(rw, http.StatusOK, m) // the client may have disconnected
	})
	if w.local != nil {
		for _, pattern := range []string{"/v1/sandboxes", "/v1/sandboxes/", "/sandbox/"} {
			mux.Handle(pattern, w.local)
		}
	}
	mux.HandleFunc("/", func(rw http.ResponseWriter, _ *http.Request) {
		w.mu.Lock()
		defer w.mu.Unlock()
		httpio.Fail(rw, errdefs.Unavailablef("this host is not in a cluster yet: %s", w.status))
	})
	return mux
}

// serve serves until ctx is done, then waits one second for in-flight requests.
func serve(ctx context.Context, l net.Listener, h http.Handler) error {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	s := &http.Server{Handler: h, Protocols: &protocols, ReadHeaderTimeout: time.Minute}
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(l) }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = s.Shutdown(grace) // Close aborts the rest
	<-ended               // the socket file is now removed, so the daemon can create its own
	return s.Close()
}
