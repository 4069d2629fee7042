package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/server/replication"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// growth is the state of a single server's change to the first of several.
type growth struct {
	// restart stops the daemon's roles, so that Run replicates the store and starts them again.
	restart context.CancelFunc
	// via is the address of the joining server. It is set before restart is called.
	via atomic.Pointer[string]
}

// describeSingleServer returns the record that a single server would have.
func (rs *roles) describeSingleServer() types.Server {
	c := rs.server.cluster
	self := types.Server{ID: c.identity.Member().ID, Name: rs.cfg.NodeName, Version: rs.Version, Settings: rs.cfg.SharedSettings()}
	if at := c.Servers(); len(at) > 0 {
		self.Address = at[0]
	}
	if rs.node != nil {
		self.Node = rs.node.agent.NodeID()
	}
	if rs.launched != nil {
		self.LaunchID = rs.launched.Number
	}
	return self
}

// grow makes a single server restart as the first of several. It first checks that the restart will succeed. Errors: ErrUnavailable while the
// server starts, ErrConflict.
func (rs *roles) grow(ctx context.Context, joiner types.Server) error {
	switch {
	case rs.replicationErr != nil:
		return errdefs.Conflictf("server %s could not replicate its store: %v; correct that and restart it", rs.cfg.NodeName, rs.replicationErr)
	case !rs.ready.Load():
		return errdefs.Unavailablef("server %s is still starting", rs.cfg.NodeName)
	case rs.growth.via.Load() != nil:
		return nil
	}
	ports := map[string]string{"store-addr": rs.cfg.StoreAddr}
	if rs.node != nil && rs.cfg.NodeAddr != "" {
		ports["node-addr"] = rs.cfg.NodeAddr
	}
	for setting, addr := range ports {
		l, err := listenTCP(ctx, setting, addr)
		if err != nil {
			return errdefs.Conflictf("server %s needs another port to be one of several servers: %v", rs.cfg.NodeName, err)
		}
		_ = l.Close() // only a test
	}
	rs.log.InfoContext(ctx, "a second server is joining; restarting to replicate the store", slog.String("server", joiner.Name))
	rs.growth.via.Store(&joiner.Address)
	rs.growth.restart()
	return nil
}

// replicate makes the store of a stopped single server the first of several replicas. Until its last step, the server remains a single one.
func (rs *roles) replicate(ctx context.Context) (err error) {
	via := rs.growth.via.Load()
	if via == nil {
		return errors.New("no server is joining")
	}
	self := rs.describeSingleServer()
	self.Address, self.JoinedAt = join.ServerAddress(rs.cfg, "", *via), time.Now().UTC()
	self.StoreAddress = withPort(self.Address, rs.cfg.StoreAddr)
	dir := datadir.StoreDir(rs.cfg.DataDir)
	st, err := store.Open(ctx, store.Config{Dir: dir, Logger: rs.log})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, st.Close()) }()
	if err := rs.storeWebhooks(ctx, st); err != nil {
		return fmt.Errorf("move the webhooks into the store: %w", err)
	}
	rs.metrics = telemetry.NewRegistry() // the old one has the metrics of the audit log already
	files, err := rs.openServerFiles(ctx, st, true)
	if err != nil {
		return err
	}
	first, err := replication.Start(ctx, files.history, files.audit)
	if err = errors.Join(err, files.history.Close()); err != nil {
		return err
	}
	if err := st.Replicate(ctx, self, first); err != nil {
		return err
	}
	return store.PeerFile{ID: self.ID, ClusterID: rs.server.cluster.ca.ClusterID(), Via: *via}.Write(dir)
}

// storeWebhooks copies the webhook files into the store, unless it has been replicated before.
func (env *environment) storeWebhooks(ctx context.Context, st *store.Store) error {
	if format, err := st.Format(ctx); err != nil || format >= store.FormatDocuments {
		return err
	}
	documents := st.Documents(webhookDocuments)
	files, filesErr := webhook.Dir(env.path("server", "webhooks")).List(ctx)
	left, err := documents.List(ctx) // by an interrupted attempt
	errs := []error{filesErr, err}
	for id := range left {
		errs = append(errs, documents.Delete(ctx, id))
	}
	for id, content := range files {
		errs = append(errs, documents.Put(ctx, id, content))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return st.SetFormat(ctx, store.FormatDocuments)
}
