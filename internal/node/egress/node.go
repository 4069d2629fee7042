package egress

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress/egresslog"
	"github.com/cloister-dev/cloister/internal/node/egress/filter"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/node/overlay"
)

// pruneInterval is how often the logs of forgotten sandboxes are deleted.
const pruneInterval = time.Minute

// Config holds the settings of a Node. All fields except Log are required.
type Config struct {
	// Network provides the networks of the sandboxes.
	Network *overlay.Node
	// Dir is the package's own directory. It is created on first use.
	Dir      string
	Settings filter.Settings
	// Program is the path of this binary, which runs the helper processes.
	Program string
	// Confine limits the resources of a helper.
	Confine func(name string, pid int) error
	// Knows reports whether the node has a record of a sandbox. Run deletes the logs of all others.
	Knows func(types.SandboxID) bool
	Log   *slog.Logger
}

// Node extends the networks of a node's sandboxes with rules by name and with egress logs.
type Node struct {
	*overlay.Node
	cfg    Config
	filter *supervisor
	holder holder
}

// New returns a Node. It changes nothing on the host.
func New(cfg Config) *Node {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	n := &Node{Node: cfg.Network, cfg: cfg, filter: newSupervisor(cfg), holder: holder{cfg: cfg}}
	cfg.Network.LogQueries(n.filter.logQuery)
	if cfg.Network.Manager != nil {
		cfg.Network.BeforeCut(n.filter.meter.Refresh)
	}
	return n
}

// Acquire gives a sandbox its network. See guestnet.Manager.
func (n *Node) Acquire(ctx context.Context, id types.SandboxID, p guestnet.Policy) (guestnet.Attachment, error) {
	a, err := n.Node.Acquire(ctx, id, p)
	if err != nil || p.Rules == nil {
		return a, err
	}
	if err := n.put(ctx, id, a.GuestAddr, p); err != nil {
		return guestnet.Attachment{}, errors.Join(err, n.Release(ctx, id))
	}
	return a, nil
}

// SetPolicy changes a sandbox's policy in the filter and in the firewall. Meanwhile, either the old or the new one decides. See
// guestnet.Manager.
func (n *Node) SetPolicy(ctx context.Context, id types.SandboxID, p guestnet.Policy) error {
	address, attached := n.GuestAddr(id)
	switch {
	case !attached:
	case (p.Rules != nil || p.AllowInternet) && n.filter.has(id): // without rules, the filter still serves the connections that it has
		put := make(chan error, 1)
		go func() { put <- n.put(ctx, id, address, p) }()
		err := n.Node.SetPolicy(ctx, id, p)
		return errors.Join(err, <-put)
	case p.Rules != nil: // the filter must know the sandbox before the firewall redirects to it
		if err := n.put(ctx, id, address, p); err != nil {
			return err
		}
	default:
		n.filter.remove(ctx, id)
	}
	return n.Node.SetPolicy(ctx, id, p)
}

// put gives the filter a sandbox's rules. One without any access needs the filter only for its log, so it also runs while that is down.
func (n *Node) put(ctx context.Context, id types.SandboxID, address netip.Addr, p guestnet.Policy) error {
	err := n.filter.put(ctx, filter.Guest{ID: id, Address: address, Project: p.Project, Rules: p.Rules})
	if p.Rules != nil && !p.Rules.NeedFilter() {
		return nil // Run reports the failure, and retries
	}
	return err
}

// SetServices replaces the private services of all projects in the filter and in the firewall. See guestnet.Manager.
func (n *Node) SetServices(ctx context.Context, s types.Services) error {
	n.filter.setServices(ctx, s)
	return n.Node.SetServices(s)
}

// SetCredentials gives the filter the values of a sandbox's injection. It ignores them unless the sandbox has rules of their revision.
func (n *Node) SetCredentials(ctx context.Context, id types.SandboxID, c *types.EgressCredentials) error {
	return n.filter.setCredentials(ctx, id, c)
}

// Adopt takes over the network of a running sandbox. The filter receives its rules in Sweep. See guestnet.Manager.
func (n *Node) Adopt(ctx context.Context, a guestnet.Attachment, p guestnet.Policy) error {
	err := n.Node.Adopt(ctx, a, p)
	if err == nil && p.Rules != nil {
		n.filter.expect(filter.Guest{ID: a.SandboxID, Address: a.GuestAddr, Project: p.Project, Rules: p.Rules})
	}
	return err
}

// Sweep removes what belongs to no sandbox, and takes over the filter of an earlier daemon. Call it after Adopt.
func (n *Node) Sweep(ctx context.Context) error {
	n.filter.recover(ctx)
	defer n.holder.ensure(ctx)
	return n.Node.Sweep(ctx)
}

// Release resets a sandbox's connections through the filter, and deletes its network. Its log stays. See guestnet.Manager.
func (n *Node) Release(ctx context.Context, id types.SandboxID) error {
	n.filter.remove(ctx, id)
	return n.Node.Release(ctx, id)
}

// Read returns up to limit entries of a sandbox's egress log after the given time, oldest first.
func (n *Node) Read(id types.SandboxID, after time.Time, limit int) (entries []types.EgressEntry, err error) {
	err = n.withLogs(func(d *egresslog.Dir) (err error) {
		entries, err = d.Read(id, after, limit)
		return err
	})
	return entries, err
}

// withLogs calls use with the logs, unless there are none.
func (n *Node) withLogs(use func(*egresslog.Dir) error) error {
	d, err := egresslog.Open(filepath.Join(n.cfg.Dir, logsDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer d.Close()
	return use(d)
}

// Run runs the networks, restarts the filter if it exits, and deletes old logs, until ctx is done. The filter keeps running afterwards if a
// sandbox needs it.
func (n *Node) Run(ctx context.Context) error {
	var loops sync.WaitGroup
	defer loops.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	loops.Go(func() { n.filter.run(ctx) })
	loops.Go(func() { n.holder.run(ctx) })
	loops.Go(func() { n.pruneLogs(ctx) })
	return n.Node.Run(ctx)
}

func (n *Node) pruneLogs(ctx context.Context) {
	tick := time.NewTicker(pruneInterval)
	defer tick.Stop()
	for {
		if err := n.withLogs(func(d *egresslog.Dir) error { return d.Prune(n.cfg.Knows) }); err != nil {
			n.cfg.Log.WarnContext(ctx, "egress logs not deleted", slog.Any("err", err))
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// Purge stops the filter, and removes the node's networks from the host.
func (n *Node) Purge(ctx context.Context) error {
	if err := n.filter.purge(ctx); err != nil {
		return fmt.Errorf("stop the egress filter: %w", err)
	}
	return n.Node.Purge(ctx)
}

// Close frees this process's own resources. The helpers keep running.
func (n *Node) Close() {
	n.filter.close()
	n.holder.close()
	n.Node.Close()
}
