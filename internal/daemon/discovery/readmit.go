package discovery

import (
	"context"
	"errors"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
)

// Readmit makes a running, launched host rejoin the cluster that removed it. Launching it with the cluster's token proves that it belongs
// there. It returns false if the server still accepts the host.
func Readmit(ctx context.Context, cfg *config.Config, o Options) (bool, error) {
	m := join.RejectedMember(ctx, cfg)
	if m == nil {
		return false, nil
	}
	r, err := Read(Path(cfg.DataDir))
	if err != nil {
		return false, err
	}
	return true, joinByToken(ctx, m.Servers, &r, 0, func(ask join.Options) error {
		ask.Version = o.Version
		_, err := join.Join(ctx, cfg, ask)
		return err
	})
}

// readmitStopped is Readmit for a host that is about to start. If the server is unreachable, the host starts with its old identity.
func (w *waiting) readmitStopped(ctx context.Context, id *auth.Identity, r *Record) error {
	kept, err := join.ReadChoices(w.cfg.DataDir)
	if err != nil {
		return err
	}
	if !join.IsRejected(ctx, id, kept.Servers(id)) {
		return nil
	}
	w.log.InfoContext(ctx, "this host was removed from its cluster; requesting to rejoin")
	if err := w.join(ctx, kept.Servers(id), r, 0); !errors.Is(err, errdefs.ErrUnavailable) {
		return err
	}
	return nil
}
