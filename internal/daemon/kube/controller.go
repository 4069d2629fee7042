package kube

import (
	"context"
	"errors"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	syncInterval = 2 * time.Second
	syncTimeout  = time.Minute

	// The chart sets these labels on each pod.
	clusterLabel   = "cloister.dev/cluster"
	componentLabel = "app.kubernetes.io/component"
)

// Controller reconciles a cluster with the Kubernetes objects of its release. It has no state of its own.
type Controller struct {
	Kubernetes *API
	Cluster    *client.Client
	// Release is the prefix of the objects' names, and Pod the name of this server.
	Release, Pod string
	Version      string
	Servers      int
	Log          *slog.Logger
}

// Run reconciles whenever this server is the leader, until ctx is done.
func (c *Controller) Run(ctx context.Context) {
	for logged := ""; retry.Wait(ctx, syncInterval); {
		if err := c.sync(ctx); err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			c.Log.ErrorContext(ctx, "cannot synchronize with Kubernetes; retrying", slog.Any("err", err))
		}
	}
}

func (c *Controller) sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	all, _ := c.Cluster.ListServers(ctx) // it fails during a start and an election
	if !slices.ContainsFunc(all.Servers, func(s client.Server) bool { return s.Role == "leader" && s.Name == c.Pod }) {
		return nil
	}
	return errors.Join(c.syncTokens(ctx), c.syncAPIAddresses(ctx), c.syncAdminKey(ctx), c.syncNodes(ctx), c.removeProxies(ctx))
}

func (c *Controller) pods(ctx context.Context, component string) ([]object, error) {
	return c.Kubernetes.list(ctx, c.Kubernetes.path("pods?labelSelector=")+url.QueryEscape(clusterLabel+"="+c.Release+","+componentLabel+"="+component))
}

// removeProxies removes the proxies whose pods are gone. Each pod of a Deployment joins as a new member.
func (c *Controller) removeProxies(ctx context.Context) error {
	proxies, err := c.Cluster.ListProxies(ctx)
	proxies = slices.DeleteFunc(proxies, func(p client.Proxy) bool {
		return p.State == "ready" || !strings.HasPrefix(p.Name, c.Release+"-proxy-")
	})
	if len(proxies) == 0 {
		return err
	}
	pods, err := c.pods(ctx, "proxy")
	if err != nil {
		return err
	}
	for _, p := range proxies {
		if !slices.ContainsFunc(pods, func(pod object) bool { return pod.Metadata.Name == p.Name }) {
			err = errors.Join(err, c.Cluster.RemoveProxy(ctx, p.ID))
		}
	}
	return err
}
