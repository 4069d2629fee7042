package transfer

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// maxRetainedHead limits the header of a confirmation, which is empty.
const maxRetainedHead = 1 << 10

// Retained reports whether at least the given number of peers confirm that they retain an image.
func (t *Transfers) Retained(ctx context.Context, digest string, peers []Peer, copies int) bool {
	confirmed := map[types.NodeID]bool{}
	for _, to := range peers {
		if t.cfg.Peers == nil || len(confirmed) >= copies {
			break
		}
		p := &peer{peers: t.cfg.Peers, Peer: to}
		_, body, err := p.get(ctx, "/images/"+digest+"/retained", nil, maxRetainedHead)
		if err != nil {
			t.log.DebugContext(ctx, "copy not confirmed", slog.String("image", digest), slog.String("from", p.String()), slog.Any("err", err))
			continue
		}
		_ = body.Close() // read-only
		confirmed[to.Node] = true
	}
	return len(confirmed) >= copies
}

func (t *Transfers) sendRetained(w http.ResponseWriter, r *http.Request) error {
	if err := t.cfg.Retains(r.Context(), r.PathValue("digest")); err != nil {
		return err
	}
	return writeHead(w, struct{}{})
}
