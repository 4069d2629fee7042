package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// CheckRange rejects a sandbox address range that is already in use on this host. It returns ErrConflict with the remedy.
func CheckRange(ctx context.Context, cfg *config.Config) error {
	found, err := overlaps(ctx, cfg)
	if err != nil {
		return err
	}
	for _, o := range found {
		if o.Kind != preflight.OverlapNetworks { // conflicts with overlay-range do not prevent sandboxes from running
			return errdefs.Conflictf("%s: %s", o.Text, o.Remedy)
		}
	}
	return nil
}

// chooseOverlay gives a new cluster another overlay-range if this host uses addresses of the default one.
func (env *environment) chooseOverlay(ctx context.Context) error {
	env.cfg.LoadOverlay()
	if !env.Roles.Server {
		return nil
	}
	free := plannedOverlay(env.cfg)
	if free == env.cfg.Overlay() {
		return nil
	}
	env.log.InfoContext(ctx, "the default overlay-range is in use on this host; chose another", slog.String("range", free.String()))
	env.cfg.OverlayRange = free.String()
	return config.StoreOverlay(env.cfg.DataDir, env.cfg.OverlayRange)
}

// plannedOverlay returns the overlay-range of the host's cluster, or the one that a new cluster would get. The alternatives avoid
// 10.128.0.0/9, which Google Cloud's default network uses, and the usual Service range of Kubernetes.
func plannedOverlay(cfg *config.Config) netip.Prefix {
	if is, err := join.ReadState(cfg.DataDir); err != nil || is.Role != "" || !cfg.AdoptsOverlay() {
		return cfg.Overlay()
	}
	for _, text := range []string{cfg.OverlayRange, "10.112.0.0/12", "10.80.0.0/12", "10.64.0.0/12", "10.48.0.0/12", "10.16.0.0/12", "172.24.0.0/14"} {
		if p, err := netip.ParsePrefix(text); err == nil && !p.Overlaps(cfg.Range()) && !hostUses(p) {
			return p
		}
	}
	return cfg.Overlay()
}

// hostUses reports whether an interface, a route or a name server of this host has addresses in a range. It cannot tell without privileges.
func hostUses(p netip.Prefix) bool {
	found, _ := guestnet.Conflicts(guestnet.ForOverlay, p, "") // nodes report the conflicts that remain
	return slices.ContainsFunc(found, func(c guestnet.Conflict) bool { return c.Kind != "node" })
}
