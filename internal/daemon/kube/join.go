package kube

import (
	"context"
	"errors"
	"fmt"
	"strings"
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

// emptyPrefix and a pod's name form a key in the servers' Secret. The pod stores it to declare that its disk is empty.
const emptyPrefix = "empty."

// JoinServer prepares the data directory of a server's pod. The first pod creates the cluster if the Secret has no tokens, and all other
// pods have declared that their disks are empty. The Secret alone proves nothing, because a reinstall empties it.
func (c *Controller) JoinServer(ctx context.Context, cfg *config.Config, o join.Options) error {
	empty := !datadir.IsServer(cfg.DataDir)
	if peer, _ := store.ReadPeerFile(datadir.StoreDir(cfg.DataDir)); !empty && !peer.Removed { // a single server has no such file
		return nil
	}
	return retryJoin(ctx, o.Notify, func() error {
		tokens, err := c.Kubernetes.secret(ctx, c.Release+serversSecret)
		if err != nil {
			return err
		}
		if empty && !hasTokens(tokens) {
			if c.Pod == c.serverPod(0) {
				return c.checkOthersEmpty(tokens)
			}
			if err := c.Kubernetes.setSecret(ctx, c.Release+serversSecret, emptyPrefix+c.Pod, "true"); err != nil {
				return err
			}
		}
		if o.Token = string(tokens[c.Pod]); o.Token == "" {
			return fmt.Errorf("the leader has not stored a token in Secret %s yet", c.Release+serversSecret)
		}
		_, err = join.Join(ctx, cfg, o)
		return err
	})
}

func (c *Controller) serverPod(ordinal int) string {
	return fmt.Sprintf("%s-server-%d", c.Release, ordinal)
}

func hasTokens(secret map[string][]byte) bool {
	for key := range secret {
		if !strings.HasPrefix(key, emptyPrefix) {
			return true
		}
	}
	return false
}

func (c *Controller) checkOthersEmpty(secret map[string][]byte) error {
	for i := 1; i < c.Servers; i++ {
		if len(secret[emptyPrefix+c.serverPod(i)]) == 0 {
			return fmt.Errorf("pod %s has not started, or has the data of an existing cluster; this pod creates a cluster only if all servers' disks are empty", c.serverPod(i))
		}
	}
	return nil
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
