package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/installer/smoke"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// syncTimeout is how long a started server may take to find the leader and copy its data.
	syncTimeout = 2 * time.Minute
	// silenceTimeout is how long the leader may take to notice that a server has stopped.
	silenceTimeout = 15 * time.Second
)

// peer returns the identity of one of several servers. Its ID is empty on any other host.
func (w *worker) peer() store.PeerFile {
	file, _ := store.ReadPeerFile(datadir.StoreDir(w.cfg.DataDir)) // the daemon reports a damaged file
	return file
}

// addPeerFacts adds the facts that the data directory has about one of several servers.
func (w *worker) addPeerFacts(f *installer.Facts) {
	_, err := os.Stat(filepath.Join(w.cfg.DataDir, join.StagingDir))
	f.Joining = err == nil
	if file := w.peer(); file.ID != "" {
		joined, _ := join.ReadChoices(w.cfg.DataDir) // the first server has none
		f.ID, f.Name, f.ClusterID, f.Removed = file.ID, joined.Name, file.ClusterID, file.Removed
	}
}

// addServers adds the leader's view of several servers, and returns them as members. It fails if there is no leader.
func addServers(ctx context.Context, own *client.Client, f *installer.Facts) (out []client.ClusterMember, err error) {
	if f.ID == "" {
		return nil, nil
	}
	all, err := smoke.RetryBusy(ctx, own.ListServers)
	leader, led := all.Leader()
	if err != nil || !led {
		return nil, errors.Join(err, errors.New("the servers have no leader"))
	}
	f.Leader = leader.ID == f.ID
	for _, s := range all.Servers {
		out = append(out, client.ClusterMember{ID: s.ID, Name: s.Name, Role: installer.RoleServer})
		if f.Degraded = f.Degraded || s.State != "ready"; s.ID == f.ID {
			f.Node = s.NodeID
		}
	}
	return out, nil
}

// awaitQuorum waits until this server can restart. Without a leader, the cluster has no quorum to lose.
func (w *worker) awaitQuorum(ctx context.Context) error {
	own := w.client()
	defer own.Close()
	all, err := smoke.RetryBusy(ctx, own.ListServers)
	if _, led := all.Leader(); err != nil || !led {
		return err
	}
	w.progress("waiting until the other servers have a quorum")
	return upgrade.AwaitQuorum(ctx, own, w.peer().ID, w.request.HealthTimeout, w.progress)
}

// joinAsServer stops the daemon for a join. If the join fails, a node starts again.
func (w *worker) joinAsServer(ctx context.Context, o join.Options) error {
	before, err := join.ReadState(w.cfg.DataDir)
	if err != nil {
		return err
	}
	if before.Role == installer.RoleNode {
		o.Name = "" // it retains its name and labels
	}
	if w.unit().Active(ctx) {
		if err := w.unit().Do(ctx, "stop"); err != nil {
			return err
		}
	}
	if _, err = datadir.StopHolder(ctx, w.cfg.DataDir, daemon.StopTimeout(w.cfg)); err == nil {
		_, err = join.Join(ctx, w.cfg, o)
	}
	if err != nil && before.Role == installer.RoleNode {
		return errors.Join(err, w.start(context.WithoutCancel(ctx)))
	}
	return err
}

// findServer returns the server with a name. Its ID is empty if there is none.
func findServer(ctx context.Context, own *client.Client, name string) (client.Server, error) {
	all, err := smoke.RetryBusy(ctx, own.ListServers)
	if at := slices.IndexFunc(all.Servers, func(s client.Server) bool { return s.Name == name }); at >= 0 {
		return all.Servers[at], nil
	}
	return client.Server{}, err
}

// removeDeadServer frees a name for the host that replaces a server.
func (w *worker) removeDeadServer(ctx context.Context, own *client.Client, name string) error {
	for end := time.Now().Add(silenceTimeout); ; {
		switch s, err := findServer(ctx, own, name); {
		case err != nil || s.ID == "":
			return err
		case s.State == "unreachable":
			return w.removeServer(ctx, own, name)
		case time.Now().After(end) || !retry.Wait(ctx, time.Second):
			return fmt.Errorf("the cluster already has a server %s at %s, whose state is %s: see `cloister server ls`", name, s.Address, s.State)
		}
	}
}

// removeServer drains a server's node, if it is reachable, and removes both. It abandons no volume or VM.
func (w *worker) removeServer(ctx context.Context, own *client.Client, name string) error {
	w.progress("removing server " + name)
	s, err := findServer(ctx, own, name)
	if err == nil && s.NodeID != "" && s.State != "unreachable" {
		err = drain(ctx, own, s.NodeID, downWait)
	}
	if err == nil {
		err = join.RemoveServer(ctx, own, name, false)
	}
	if err != nil {
		return fmt.Errorf("%w; remove the server with `cloister server rm %s`", err, name)
	}
	return nil
}
