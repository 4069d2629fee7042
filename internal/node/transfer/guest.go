package transfer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"strconv"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// GuestInfo describes a departed guest before its stream.
type GuestInfo struct {
	// Shared are the shared files that the guest maps. The names are secret, so the receiver must not list its own.
	Shared []string `json:"names"`
	// DiskBytes is the disk usage of the guest's files. A node that omits it cannot send a delta.
	DiskBytes int64 `json:"disk_bytes"`
}

// GuestStream is the stream of a departed guest.
type GuestStream struct {
	io.Reader

	// Received counts the bytes from the network.
	Received Counter
	// Shared has the local path of each shared file that the stream may omit. The paths are valid until Close.
	Shared map[string]string
	held   []*checkpoint.Held
	delta  *checkpoint.DeltaReader
	body   io.Closer
	// unreserve releases the disk space that the stream has reserved.
	unreserve func()
}

// Close ends the request.
func (s *GuestStream) Close() {
	s.unreserve()
	if s.body != nil {
		_ = s.body.Close() // read-only
	}
	if s.delta != nil {
		s.delta.Close()
	}
	for _, h := range s.held {
		h.Release()
	}
}

// Guest returns the stream of a guest that leaves a node with a generation. box describes its sandbox as a checkpoint would.
// The stream is silent while the sender encodes the guest's state, which takes longer with a larger guest.
func (t *Transfers) Guest(ctx context.Context, box *checkpoint.Manifest, generation int64, from []Peer) (*GuestStream, error) {
	if t.cfg.Peers == nil || len(from) == 0 {
		return nil, errdefs.NotFoundf("no source was given for the guest of sandbox %s", box.SandboxID)
	}
	p := &peer{peers: t.cfg.Peers, Peer: from[0]} // only the source node has it
	s, query := &GuestStream{Shared: map[string]string{}}, url.Values{"generation": {strconv.FormatInt(generation, 10)}}
	info, err := p.guestInfo(ctx, box.SandboxID, query)
	if err != nil {
		return nil, fmt.Errorf("get the guest from %s: %w", p, err)
	}
	need := max(0, min(info.DiskBytes, box.Resources.DiskBytes))
	s.unreserve = func() { t.incoming.Add(-need) }
	if need > 0 {
		if err := cmp.Or(t.cfg.Checkpoints.CheckSpace("the data of incoming sandboxes", t.incoming.Add(need)), diskclaim.From(ctx).Reserve(need)); err != nil {
			s.Close()
			return nil, err
		}
		s.delta = t.cfg.Checkpoints.NewDeltaReader(ctx, box, need)
	}
	for _, name := range info.Shared {
		h := t.cfg.Checkpoints.HoldShared(box, name)
		if h == nil {
			continue
		}
		if s.held = append(s.held, h); h.Verify(ctx, name) == nil { // otherwise the stream has that memory
			s.Shared[name] = filepath.Join(h.Dir, name)
			query.Add("has", name)
		}
	}
	var hints io.Reader
	if s.Reader = &s.Received; s.delta != nil {
		s.Reader, s.delta.From, hints = s.delta, &s.Received, bytes.NewReader(s.delta.Hints())
	}
	_, body, err := p.request(ctx, "/guests/"+string(box.SandboxID), query, hints, maxSmallHead)
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("get the guest from %s: %w", p, err)
	}
	s.Received.Reader, s.body, body.timeout = body, body, box.Resources.SaveTimeout(stallTimeout)
	return s, nil
}

func (p *peer) guestInfo(ctx context.Context, id types.SandboxID, query url.Values) (info GuestInfo, err error) {
	raw, body, err := p.get(ctx, "/guests/"+string(id)+"/shared", query, maxSmallHead)
	if err != nil {
		return info, err
	}
	_ = body.Close() // read-only
	err = json.Unmarshal(raw, &info)
	return info, err
}

// SendGuest responds with the stream that save writes. It sends the header first, so that the receiver can start before there is data. The
// receiver reads nothing while it decodes the guest's state, which takes longer with a larger guest.
func SendGuest(w http.ResponseWriter, r *http.Request, size types.Resources, save func(io.Writer) error) error {
	if out, ok := w.(*stallWriter); ok {
		out.timeout = size.SaveTimeout(stallTimeout)
	}
	delta, err := checkpoint.NewDeltaWriter(flushWriter{w}, r.Body)
	if err == nil {
		err = writeHead(flushWriter{w}, struct{}{})
	}
	if err != nil {
		return err
	}
	if r.Method != http.MethodPost {
		return save(w)
	}
	if err := save(delta); err != nil {
		return err
	}
	return delta.Flush()
}

// flushWriter sends each write immediately. A few bytes of a delta can stand for megabytes, which the receiver waits for.
type flushWriter struct{ w http.ResponseWriter }

func (f flushWriter) Write(p []byte) (int, error) {
	n, err := f.w.Write(p)
	return n, errors.Join(err, http.NewResponseController(f.w).Flush())
}
