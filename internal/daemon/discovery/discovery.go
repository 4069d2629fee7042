package discovery

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Options configure a launch. Without Number and Token, the host resumes its previous launch.
type Options struct {
	Number uint32
	// Servers is the highest launch ID that becomes a server. 0 means the cluster's choice, and 3 for a new cluster.
	Servers uint32
	// Create lets this host create the cluster if it finds neither a cluster nor host 1.
	Create bool
	// Token is the secret that all hosts of the cluster share.
	Token string
	// Hosts are the HOST or HOST:PORT addresses to dial. They may include this host and hosts that are not running yet.
	Hosts   []string
	Version string
	// LogTo receives the log. Notify receives a description of what the host is waiting for.
	LogTo  io.Writer
	Notify func(waits string)
	// Warn receives a warning for the operator.
	Warn func(message string)
	// RunNode runs sandboxes while the host waits.
	RunNode RunNode
}

// Run makes the host create a cluster, or waits for one and joins it. It resumes an earlier attempt. It returns ErrConflict if the host
// already has another role or another host has its number, and ErrDenied if the other hosts have another token.
func Run(ctx context.Context, cfg *config.Config, o Options) error {
	record, err := launchRecord(cfg, &o)
	if err != nil {
		return err
	}
	held, err := datadir.Acquire(ctx, cfg.DataDir, o.Version)
	if err != nil {
		return err
	}
	defer held.Release()
	id, err := join.OpenIdentity(cfg.DataDir)
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	record.Servers = cmp.Or(o.Servers, record.Servers)
	if err := record.Write(Path(cfg.DataDir)); err != nil {
		return err
	}
	log, err := telemetry.NewLogger(telemetry.Logging{Writer: o.LogTo, Level: cfg.LogLevel, Format: cfg.LogFormat})
	if err != nil {
		return err
	}
	w := &waiting{cfg: cfg, o: &o, held: held, log: log}
	if datadir.IsServer(cfg.DataDir) && (o.Token == "" || !needsReplica(cfg.DataDir)) {
		return nil
	}
	if id != nil && id.Joined() {
		return w.relaunchMember(ctx, id, &record)
	}
	err = w.run(ctx, record)
	if err != nil && ctx.Err() == nil {
		err = errors.Join(err, recordRejection(cfg.DataDir, err.Error()))
	}
	return err
}

// relaunchMember prepares the start of a host that has joined as a node.
func (w *waiting) relaunchMember(ctx context.Context, id *auth.Identity, r *Record) error {
	switch {
	case r.Number <= w.o.Servers:
		return w.promote(ctx, id, r)
	case w.o.Token != "": // a start after a reboot has no token, and must not readmit a removed host
		return w.readmitStopped(ctx, id, r)
	}
	return nil
}

// promote makes a node a server. It returns ErrConflict if the cluster has no seat for it.
func (w *waiting) promote(ctx context.Context, id *auth.Identity, r *Record) error {
	kept, err := join.ReadChoices(w.cfg.DataDir)
	if err != nil {
		return err
	}
	return joinByToken(ctx, kept.Servers(id), r, r.Number, func(o join.Options) error {
		if o.Role == "" {
			return errdefs.Conflictf("the cluster was launched with --servers %d: first stop each server and launch it with --servers %d, or run `cloister resume` "+
				"to start this host as a node", max(r.Servers, 1), w.o.Servers)
		}
		o.Version = w.o.Version
		return join.WithLock(ctx, w.cfg, w.held, o)
	})
}

// needsReplica reports whether the other servers have removed this host's server, or its replica is damaged.
func needsReplica(dataDir string) bool {
	file, err := store.ReadPeerFile(datadir.StoreDir(dataDir))
	return err == nil && (file.Removed || store.Damage(datadir.StoreDir(dataDir)) != "")
}

// recordRejection records why the host stopped waiting, for later status queries.
func recordRejection(dataDir, why string) error {
	r, err := Read(Path(dataDir)) // reread it to get the peers learned since
	if err != nil {
		return err
	}
	r.Refused = why
	return r.Write(Path(dataDir))
}

// WhyStopped returns why no daemon is running on the host. It returns "" if one is running or the reason is unknown.
func WhyStopped(dataDir string) string {
	is, err := join.ReadState(dataDir)
	if err != nil || is.Running {
		return ""
	}
	r, err := Read(Path(dataDir))
	switch {
	case is.Role != "" && err == nil:
		return fmt.Sprintf("the daemon is not running: host %d is stopped; start it with `cloister resume`", r.Number)
	case is.Role != "":
		return ""
	case errors.Is(err, errdefs.ErrNotFound):
		return "Cloister has not been started in " + dataDir + " yet: run `cloister up`, `cloister launch` or `cloister join`"
	case err != nil || r.Refused == "":
		return ""
	}
	return fmt.Sprintf("this host was launched with ID %d but is not in a cluster: %s", r.Number, r.Refused)
}

// WasRefused reports whether the host has given up joining its cluster. It stays out until it is launched again.
func WasRefused(dataDir string) bool {
	r, err := Read(Path(dataDir))
	return err == nil && r.Refused != "" && WhyStopped(dataDir) != ""
}

// Check returns ErrConflict if the options contradict the launch of the running daemon.
func Check(cfg *config.Config, o Options) error {
	was, err := Read(Path(cfg.DataDir))
	if errors.Is(err, errdefs.ErrNotFound) {
		return errdefs.Conflictf("the daemon on %s was not launched: stop it with `cloister down`, then run `cloister launch` again; its sandboxes continue to run", cfg.DataDir)
	}
	if restarts := o.Create && !datadir.IsServer(cfg.DataDir); !restarts && o.Servers != 0 && o.Servers != max(was.Servers, 1) {
		return errdefs.Conflictf("this host runs with --servers %d: stop it with `cloister down`, then launch again; its sandboxes continue to run", max(was.Servers, 1))
	}
	next, err := launchRecord(cfg, &o)
	if err == nil && subtle.ConstantTimeCompare(next.Key, was.Key) != 1 {
		return errdefs.Conflictf("this host is waiting for a cluster with another token: stop it with `cloister down`, then launch again")
	}
	return err
}

// WasLaunched reports whether the host has a launch record, so that it can resume without a token.
func WasLaunched(dataDir string) bool {
	_, err := Read(Path(dataDir))
	return !errors.Is(err, errdefs.ErrNotFound)
}

// launchRecord returns the launch record for the options. It rejects options that contradict the host's state.
func launchRecord(cfg *config.Config, o *Options) (Record, error) {
	record, err := Read(Path(cfg.DataDir))
	was := err == nil
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return record, err
	}
	var key auth.LaunchKey
	if !was || o.Token != "" {
		if key, err = auth.NewLaunchKey(o.Token); err != nil {
			return record, err
		}
	}
	switch {
	case !was:
		if err = neverJoined(cfg.DataDir); err == nil {
			record, err = New(o.Number, key)
		}
	case record.Refused != "":
		err = record.Retry(o.Number, key)
	case o.Token != "" && neverJoined(cfg.DataDir) == nil && !datadir.IsServer(cfg.DataDir): // still waiting, so a mistyped token can be corrected
		record.Key = key
	case o.Token != "":
		err = record.CheckSame(cmp.Or(o.Number, record.Number), key)
	}
	if err != nil {
		return record, err
	}
	if err := record.CheckSame(cmp.Or(o.Number, record.Number), record.Key); err != nil {
		return record, err
	}
	if last := cmp.Or(o.Servers, record.Servers, defaultServers); o.Create && record.Number > last {
		return record, errdefs.Invalidf("--create: host %d does not become a server: use it on a host with an ID up to %d", record.Number, last)
	}
	record.Creates = o.Create
	return record, changeTargets(&record, client.ChangeTargetsRequest{Connect: o.Hosts}, strings.TrimPrefix(cfg.MemberAddr, ":"))
}

// neverJoined returns ErrConflict if the host joined a cluster without being launched.
func neverJoined(dataDir string) error {
	is, err := join.ReadState(dataDir)
	if err == nil && is.ID != "" {
		return errdefs.Conflictf("this host joined a cluster with a join token, as %s %s: run `cloister leave`, then launch again", is.Role, is.Name)
	}
	return err
}
