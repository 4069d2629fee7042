package discovery

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// RunNode runs a host's node without a cluster until ctx is done, and passes its local API to ready.
type RunNode func(ctx context.Context, held *datadir.Lock, ready func(http.Handler)) error

// localNode runs the sandboxes of a waiting host. Most hosts never need it, so it starts on demand.
type localNode struct {
	// wanted has capacity 1. started is closed once handler is set.
	wanted, started chan struct{}
	handler         http.Handler
}

func newLocalNode() *localNode {
	return &localNode{wanted: make(chan struct{}, 1), started: make(chan struct{})}
}

func (l *localNode) want() {
	select {
	case l.wanted <- struct{}{}:
	default:
	}
}

// ServeHTTP starts the node if necessary, and serves its local API.
func (l *localNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l.want()
	select {
	case <-l.started:
		l.handler.ServeHTTP(w, r)
	case <-r.Context().Done():
	}
}

// runLocal runs the node from the first demand until ctx is done.
func (w *waiting) runLocal(ctx context.Context) {
	l := w.local
	ready := func(h http.Handler) { l.handler = h; close(l.started) }
	err := errdefs.Unavailablef("this host's daemon is restarting: retry in a few seconds")
	select {
	case <-ctx.Done():
	case <-l.wanted:
		if failed := w.o.RunNode(ctx, w.held, ready); ctx.Err() == nil {
			w.log.ErrorContext(ctx, "cannot run sandboxes before this host has joined", slog.Any("err", failed))
			err = errdefs.Unavailablef("this host cannot run sandboxes: %v", failed)
		}
	}
	if l.handler == nil {
		ready(http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) { httpio.Fail(rw, err) }))
	}
}

// resumeLocal starts the node if it has run before, so that it enforces the timeouts of its sandboxes.
func (w *waiting) resumeLocal() {
	if _, err := os.Stat(datadir.JournalPath(w.cfg.DataDir)); err == nil && w.local != nil {
		w.local.want()
	}
}

// chooseNodeID fixes the node's ID before the node or a join needs it, because both must use the same one.
func (w *waiting) chooseNodeID(ctx context.Context) error {
	known, err := datadir.NodeID(ctx, w.cfg.DataDir, w.held.Holder.Node)
	if unfinished, idErr := join.OpenIdentity(w.cfg.DataDir); idErr == nil {
		known = cmp.Or(known, types.NodeID(unfinished.Member().ID))
	} else if !errors.Is(idErr, errdefs.ErrNotFound) {
		return idErr
	}
	if err != nil {
		return err
	}
	w.node = cmp.Or(known, types.NewNodeID())
	return w.held.SetNodeID(w.node)
}
