package kube

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// releaseLabel distinguishes the nodes of the DaemonSet from hosts that joined by hand. Its value is the release.
const releaseLabel = "helm-release"

// JoinServer prepares the data directory of a server's pod. The first pod creates the cluster, unless the Secret shows that one exists.
func (c *Controller) JoinServer(ctx context.Context, cfg *config.Config, o join.Options) error {
	if peer, _ := store.ReadPeerFile(datadir.StoreDir(cfg.DataDir)); datadir.IsServer(cfg.DataDir) && !peer.Removed { // a single server has no such file
		return nil
	}
	return retryJoin(ctx, o.Notify, func() error {
		tokens, err := c.Kubernetes.secret(ctx, c.Release+serversSecret)
		if err != nil || len(tokens) == 0 && c.Pod == c.Release+"-server-0" {
			return err
		}
		if o.Token = string(tokens[c.Pod]); o.Token == "" {
			return fmt.Errorf("the leader has not stored a token in Secret %s yet", c.Release+serversSecret)
		}
		_, err = join.Join(ctx, cfg, o)
		return err
	})
}

// JoinMember joins a node or a proxy, unless it is a member.
func JoinMember(ctx context.Context, cfg *config.Config, release string, o join.Options) error {
	if id, err := join.OpenIdentity(cfg.DataDir); err == nil && id.Joined() && !join.IsRejected(ctx, id, []string{o.Server}) {
		return nil
	}
	o.Labels = []string{releaseLabel + "=" + release}
	return retryJoin(ctx, o.Notify, func() error {
		_, err := join.Join(ctx, cfg, o)
		return err
	})
}

// joinTimeout is how long a pod retries. It then fails visibly, and restarts with the current token.
const joinTimeout = 5 * time.Minute

// retryJoin retries most errors, because pods start in any order and their DNS names appear late.
func retryJoin(ctx context.Context, notify func(string), try func() error) error {
	for began := time.Now(); ; {
		err := try()
		if err == nil || errors.Is(err, errdefs.ErrDenied) || time.Since(began) > joinTimeout {
			return err
		}
		if notify("waiting to join: " + err.Error()); !retry.Wait(ctx, syncInterval) {
			return ctx.Err()
		}
	}
}
