package transfer

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"path/filepath"
	"strconv"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// GuestStream is the stream of a departed guest.
type GuestStream struct {
	Counter

	// Shared has the local path of each shared file that the stream may omit. The paths are valid until Close.
	Shared map[string]string
	held   []*checkpoint.Held
	body   io.Closer
}

// Close ends the request.
func (s *GuestStream) Close() {
	if s.body != nil {
		_ = s.body.Close() // read-only
	}
	for _, h := range s.held {
		h.Release()
	}
}

// Guest returns the stream of a guest that leaves a node with a generation. The stream is silent while the sender encodes the
// guest's state, which takes longer with a larger guest.
func (t *Transfers) Guest(ctx context.Context, id types.SandboxID, size types.Resources, generation int64, from []Peer) (*GuestStream, error) {
	if t.cfg.Peers == nil || len(from) == 0 {
		return nil, errdefs.NotFoundf("no source was given for the guest of sandbox %s", id)
	}
	p := &peer{peers: t.cfg.Peers, Peer: from[0]} // only the source node has it
	s, query := &GuestStream{Shared: map[string]string{}}, url.Values{"generation": {strconv.FormatInt(generation, 10)}}
	names, err := p.sharedFiles(ctx, id, query)
	if err != nil && !isNotFound(err) { // nodes before 0.3 lack the route
		return nil, fmt.Errorf("get the guest from %s: %w", p, err)
	}
	for _, name := range names {
		if h := t.cfg.Checkpoints.HoldShared(name); h != nil {
			s.held, s.Shared[name] = append(s.held, h), filepath.Join(h.Dir, name)
			query.Add("has", name)
		}
	}
	_, body, err := p.get(ctx, "/guests/"+string(id), query, maxSmallHead)
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("get the guest from %s: %w", p, err)
	}
	s.Reader, s.body, body.timeout = body, body, size.SaveTimeout(stallTimeout)
	return s, nil
}

type sharedHead struct {
	Names []string `json:"names"`
}

// sharedFiles returns the shared files that a departed guest maps. The names are secret, so the receiver must not list its own.
func (p *peer) sharedFiles(ctx context.Context, id types.SandboxID, query url.Values) ([]string, error) {
	raw, body, err := p.get(ctx, "/guests/"+string(id)+"/shared", query, maxSmallHead)
	if err != nil {
		return nil, err
	}
	_ = body.Close() // read-only
	var head sharedHead
	err = json.Unmarshal(raw, &head)
	return head.Names, err
}
