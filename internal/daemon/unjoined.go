package daemon

import (
	"context"
	"errors"
	"net/http"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/standalone"
	"github.com/cloister-dev/cloister/internal/node/agent"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// RunUnjoined runs the node of a launched host that waits for its cluster, until ctx is done. It passes the node's local API to ready. The
// sandboxes outlive it, and the node reports them once it has joined.
func RunUnjoined(ctx context.Context, cfg *config.Config, held *datadir.Lock, opt Options, ready func(http.Handler)) (err error) {
	d, err := newDaemon(cfg, opt)
	if err != nil {
		return err
	}
	d.lock, d.roles, d.notify = held, Roles{Node: true}, func(Event) {}
	d.cfg.PoolMin, d.cfg.PoolMax = 0, 0 // the cluster will not know this host's template
	defer func() { err = errors.Join(err, d.close()) }()
	if err := d.openStorage(ctx); err != nil {
		return err
	}
	if err := d.buildNode(ctx); err != nil {
		return err
	}
	loops, ctx := errgroup.WithContext(ctx)
	loops.Go(func() error {
		if err := d.startLoops(ctx, loops); err != nil {
			return err
		}
		if err := d.node.uplink.wait(ctx); err != nil {
			return err
		}
		ready(d.unjoinedHandler(ctx))
		return nil
	})
	return loops.Wait()
}

// unjoinedHandler returns the local API. The first create builds the default template.
func (d *daemon) unjoinedHandler(ctx context.Context) http.Handler {
	local, mux := d.node.localAPI, http.NewServeMux()
	var building sync.Mutex
	mux.Handle("/", asAdmin(local))
	mux.HandleFunc("/sandbox/", local.ServeTraffic)
	mux.HandleFunc("POST /v1/sandboxes", func(w http.ResponseWriter, r *http.Request) {
		building.Lock()
		err := d.ensureTemplate(ctx, local.Templates()) // not the request's context: a retry must wait for the same build
		building.Unlock()
		if err != nil {
			httpio.Fail(w, err)
			return
		}
		asAdmin(local).ServeHTTP(w, r)
	})
	return mux
}

// connectUnjoined is connectNode for a node that reports only to its local API.
func (d *daemon) connectUnjoined(ctx context.Context, node *nodeRole, deps *agent.Deps) error {
	self := cluster.Membership{Member: types.Member{Role: types.RoleNode, ID: string(node.journal.NodeID())}, Name: d.cfg.NodeName}
	err := d.buildLocalAPI(ctx, node, standalone.Config{Unjoined: true, Member: func() cluster.Membership { return self }, Fallback: http.NotFound})
	node.uplink = newUplink(wire.LocalNode(node.localAPI))
	deps.Server = node.uplink
	return err
}
