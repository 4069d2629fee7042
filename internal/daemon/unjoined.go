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
	p, err := newProcess(cfg, opt)
	if err != nil {
		return err
	}
	p.lock, p.Roles = held, Roles{Node: true}
	rs := p.newRoles()
	rs.notify = func(Event) {}
	rs.cfg.PoolMin, rs.cfg.PoolMax = 0, 0 // the cluster will not know this host's template
	defer func() { err = errors.Join(err, rs.close()) }()
	if err := rs.openStorage(ctx); err != nil {
		return err
	}
	if err := rs.buildNode(ctx); err != nil {
		return err
	}
	loops, ctx := errgroup.WithContext(ctx)
	loops.Go(func() error {
		if err := rs.startLoops(ctx, loops); err != nil {
			return err
		}
		if err := rs.node.uplink.wait(ctx); err != nil {
			return err
		}
		ready(rs.unjoinedHandler(ctx))
		return nil
	})
	return loops.Wait()
}

// unjoinedHandler returns the local API. The first create builds the default template.
func (rs *roles) unjoinedHandler(ctx context.Context) http.Handler {
	local, mux := rs.node.localAPI, http.NewServeMux()
	var building sync.Mutex
	mux.Handle("/", asAdmin(local))
	mux.HandleFunc("/sandbox/", local.ServeTraffic)
	mux.HandleFunc("POST /v1/sandboxes", func(w http.ResponseWriter, r *http.Request) {
		building.Lock()
		err := rs.ensureTemplate(ctx, local.Templates()) // not the request's context: a retry must wait for the same build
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
func (env *environment) connectUnjoined(ctx context.Context, node *nodeRole, deps *agent.Deps) error {
	self := cluster.Membership{Member: types.Member{Role: types.RoleNode, ID: string(node.journal.NodeID())}, Name: env.cfg.NodeName}
	err := env.buildLocalAPI(ctx, node, standalone.Config{Unjoined: true, Member: func() cluster.Membership { return self }, Fallback: http.NotFound})
	node.uplink = newUplink(wire.LocalNode(node.localAPI))
	deps.Server = node.uplink
	return err
}
