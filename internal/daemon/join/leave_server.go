package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// stepDownTimeout limits the wait for a new leader.
const stepDownTimeout = time.Minute

// StepDown makes the leader hand over to a standby, or to any if to is empty, and returns the new leader once it serves.
func StepDown(ctx context.Context, api *client.Client, to string) (client.Server, error) {
	before, err := api.ListServers(ctx)
	if err != nil {
		return client.Server{}, err
	}
	if _, err := api.StepDown(ctx, client.StepDownRequest{To: to}); err != nil {
		return client.Server{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, stepDownTimeout)
	defer cancel()
	for retry.Wait(ctx, retryInterval) {
		now, err := api.ListServers(ctx)
		if leader, ok := now.Leader(); err == nil && ok && now.Term != before.Term {
			if old, _ := before.Leader(); leader.ID == old.ID {
				return leader, errdefs.Unavailablef("no standby took over, so %s is still the leader; see `cloister server ls`", leader.Name)
			}
			return leader, nil
		}
	}
	return client.Server{}, errdefs.Unavailablef("no new leader was elected within %s; see `cloister server ls`", stepDownTimeout)
}

// RemoveServer removes a server from the cluster. If it is the leader, it steps down first.
func RemoveServer(ctx context.Context, api *client.Client, idOrName string, force bool) error {
	err := api.RemoveServer(ctx, idOrName, force)
	if e, ok := errors.AsType[*client.APIError](err); !ok || e.ErrorCode != errdefs.CodeIsLeader {
		return err
	}
	if _, err := StepDown(ctx, api, ""); err != nil {
		return fmt.Errorf("server %s is the leader and cannot step down: %w", idOrName, err)
	}
	return api.RemoveServer(ctx, idOrName, force)
}

// ErrLastServer means that a server cannot leave, because the cluster has no other.
var ErrLastServer = errdefs.Conflictf("this is the only server, so it cannot leave its cluster: delete the cluster with `cloister down --purge`")

// leaveAsServer removes one of several servers through its own daemon. Errors: those of Leave, and ErrLastServer.
func leaveAsServer(ctx context.Context, cfg *config.Config, force bool) (Result, error) {
	dir := datadir.StoreDir(cfg.DataDir)
	file, err := store.ReadPeerFile(dir)
	if err != nil {
		return Result{}, err
	}
	kept, _ := ReadChoices(cfg.DataDir) // the name is only for display
	out := Result{Role: string(types.RoleServer), ID: file.ID, Name: cmp.Or(kept.Name, cfg.NodeName), ClusterID: file.ClusterID}
	if file.Removed {
		return out, nil
	}
	api := client.NewLocal(datadir.SocketPath(cfg.DataDir))
	defer api.Close()
	all, err := api.ListServers(ctx)
	if _, led := all.Leader(); err == nil && !led {
		err = errors.New("the servers have no leader")
	} else if err == nil && len(all.Servers) == 1 {
		return out, ErrLastServer
	} else if err == nil {
		err = RemoveServer(ctx, api, file.ID, force)
	}
	if file, _ = store.ReadPeerFile(dir); err == nil || file.Removed { // the daemon may exit before it has sent the response
		return out, nil
	}
	if e, ok := errors.AsType[*client.APIError](err); ok && e.StatusCode == http.StatusConflict && !force {
		return out, errdefs.Conflictf("%s", e.Message)
	}
	if force {
		return out, nil
	}
	return out, errdefs.Unavailablef("leave cluster: %v; start this host with `cloister resume`, or use --force and then run `cloister server rm %s` on another server", err, out.Name)
}
