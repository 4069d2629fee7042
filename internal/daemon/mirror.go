package daemon

import (
	"context"
	"fmt"
	"net"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/image/registry"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/node/mirror"
)

// hubRelay returns nil unless registry-mirrors has a mirror of Docker Hub.
func hubRelay(cfg *config.Config) *registry.HubRelay {
	return registry.New(registry.Config{Mirrors: cfg.RegistryMirrors, ResponseTimeout: cfg.RegistryTimeout}).HubRelay()
}

// dockerMirror returns the address at which serveMirror listens, or "".
func dockerMirror(cfg *config.Config, network *guestnet.Manager) string {
	if hubRelay(cfg) == nil {
		return ""
	}
	return network.MirrorAddr().String()
}

// serveMirror lets the Docker in sandboxes pull from the node's mirrors of Docker Hub, if it has any.
func serveMirror(ctx context.Context, loops *errgroup.Group, cfg *config.Config, network *guestnet.Manager) error {
	relay := hubRelay(cfg)
	if relay == nil {
		return nil
	}
	if err := network.OpenMirror(); err != nil {
		return fmt.Errorf("open registry-mirrors to sandboxes: %w", err)
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp4", network.MirrorAddr().String())
	if err != nil {
		return fmt.Errorf("serve registry-mirrors to sandboxes: %w", err)
	}
	loops.Go(func() error { return mirror.Serve(ctx, l, network.PolicyOf, relay) })
	return nil
}
