package volumes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// MoveProgress is the progress of a volume's move to another node.
type MoveProgress struct {
	To    types.NodeID
	bytes atomic.Int64
}

// Bytes returns the number of bytes sent so far.
func (m *MoveProgress) Bytes() int64 { return m.bytes.Load() }

// Move moves a node-local volume to another node. If to is empty, the scheduler chooses. The volume is locked during the move.
// Errors: ErrNotFound, ErrUnsupported if the volume is not node-local, ErrConflict if it is mounted, ErrExhausted if it does not fit.
func (s *Manager) Move(ctx context.Context, ref string, to types.NodeID) (Volume, error) {
	v, err := s.getManaged(ctx, ref, "moved")
	if err != nil {
		return Volume{}, err
	}
	if !v.NodeLocal() {
		return Volume{}, errdefs.Unsupportedf("volume %s does not need to be moved: volumes of class %s follow their sandboxes", v.Name, v.Class)
	}
	if err := s.usable(&v); err != nil {
		return Volume{}, err
	}
	if v.Node == to {
		return s.Get(ctx, string(v.ID))
	}
	release, err := s.lock(&v, exclusive)
	if err != nil {
		return Volume{}, err
	}
	defer release()
	if err := s.awaitReport(ctx, &v); err != nil {
		return Volume{}, err
	}
	d := s.cluster.Nodes.PlaceAmong(scheduler.Request{Project: v.Project, Key: string(v.ID)}, time.Now(), func(n types.Node) bool { return n.ID != v.Node && (to == "" || n.ID == to) })
	if len(d.Candidates) == 0 {
		return Volume{}, fmt.Errorf("move volume %s: %w", v.Name, cluster.PlacementError(d))
	}
	var failed error
	for _, node := range d.Candidates {
		if err = s.moveTo(ctx, v, node); err == nil {
			return s.Get(ctx, string(v.ID))
		}
		if failed = errors.Join(failed, err); ctx.Err() != nil || errors.Is(err, store.ErrUnconfirmed) {
			break
		}
	}
	return Volume{}, fmt.Errorf("move volume %s: %w", v.Name, failed)
}

// moveTo copies a volume to another node and commits the move. On failure it removes the copy, unless the record may name it. paused are
// the sandboxes that mount the volume.
func (s *Manager) moveTo(ctx context.Context, v types.Volume, node types.NodeID, paused ...types.Sandbox) error {
	there := withoutBackups(v)
	there.Node = node
	if err := s.put(ctx, node, &there, false); err != nil {
		return err
	}
	next, err := v, s.stream(ctx, &v, &there)
	if err == nil {
		err = s.checkStillPaused(ctx, paused)
	}
	if err == nil {
		next, err = s.cfg.Records.UpdateVolume(ctx, v, func(v *types.Volume) error { v.Node = node; v.Generation++; return nil })
	}
	switch {
	case err == nil:
		s.finishMove(context.WithoutCancel(ctx), v, next)
	case errors.Is(err, store.ErrUnconfirmed):
		s.mu.Lock()
		defer s.mu.Unlock()
		s.unconfirmed = append(s.unconfirmed, unconfirmedMove{from: v, to: there, release: s.claim(v.ID, exclusive)})
		s.wake()
	default:
		s.discardCopy(context.WithoutCancel(ctx), &there)
	}
	return err
}

// discardCopy removes the target's copy after a failed move.
func (s *Manager) discardCopy(ctx context.Context, there *types.Volume) {
	if err := s.removeFiles(ctx, there); err != nil {
		s.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "failed volume move left files on the target node", cluster.NodeAttr(there.Node), slog.String("volume_id", string(there.ID)), cluster.ErrAttr(err))
	}
}

// unconfirmedMove is a move whose store write timed out. The volume stays locked, and both copies stay, until the outcome is known.
type unconfirmedMove struct {
	from, to types.Volume
	release  func()
}

// resolveMoves finishes or rolls back the unconfirmed moves, and reports whether it resolved all of them. It rewrites each record unchanged,
// so that the earlier write cannot commit afterward. Only Run calls it.
func (s *Manager) resolveMoves(ctx context.Context) bool {
	for {
		s.mu.Lock()
		all := s.unconfirmed
		s.mu.Unlock()
		if len(all) == 0 {
			return true
		}
		m := all[0]
		now, err := s.cfg.Records.UpdateVolume(ctx, m.from, func(*types.Volume) error { return nil })
		switch {
		case err != nil:
			return false
		case now.Node == m.to.Node:
			s.finishMove(ctx, m.from, now)
		default:
			s.discardCopy(ctx, &m.to)
		}
		m.release()
		s.mu.Lock()
		s.unconfirmed = s.unconfirmed[1:]
		s.mu.Unlock()
	}
}

// withoutBackups returns v as a plain local volume, so that a partial copy is not backed up and its removal does not touch the backups.
func withoutBackups(v types.Volume) types.Volume {
	if v.Driver == types.StorageBucket {
		v.Driver = types.StorageLocal
		if dir := v.Parameters["dir"]; dir != "" {
			v.Parameters = map[string]string{"dir": dir}
		} else {
			v.Parameters = nil
		}
	}
	v.Keep = false
	return v
}

// finishMove removes a volume's files from the old node. next is the committed record.
func (s *Manager) finishMove(ctx context.Context, v, next types.Volume) {
	var err error
	if next.Driver == types.StorageBucket {
		err = s.put(ctx, next.Node, &next, true) // starts the backups
	}
	old := withoutBackups(v)
	if err = errors.Join(err, s.removeFiles(ctx, &old)); err != nil {
		s.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "volume move not cleaned up", cluster.NodeAttr(v.Node), slog.String("volume_id", string(v.ID)), cluster.ErrAttr(err))
	}
	s.emit(ctx, "volume_moved", &next, "moved from node "+s.cluster.Nodes.NameOf(v.Node))
}

// stream pipes a volume's files from one node to another.
func (s *Manager) stream(ctx context.Context, from, to *types.Volume) error {
	m := &MoveProgress{To: to.Node}
	s.mu.Lock()
	s.moving[from.ID] = m
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.moving, from.ID)
		s.mu.Unlock()
	}()
	query := url.Values{"exact": {"true"}}
	resp, err := s.requestFiles(ctx, from, &FileRequest{Method: http.MethodGet, Part: "tree", Query: query})
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }() // read below
	done, err := s.requestFiles(ctx, to, &FileRequest{Method: http.MethodPut, Part: "tree", Query: query, Body: &progressReader{resp.Body, m}, Length: -1})
	if err != nil {
		return err
	}
	return done.Body.Close()
}

type progressReader struct {
	io.Reader
	moving *MoveProgress
}

func (c *progressReader) Read(p []byte) (int, error) {
	n, err := c.Reader.Read(p)
	c.moving.bytes.Add(int64(n))
	return n, err
}

// Drain moves the volumes off a draining node, one at a time. It calls proceed before each move, and stops if that returns false. It
// returns the number of moved volumes, and a message for each that it could not move.
func (s *Manager) Drain(ctx context.Context, node types.NodeID, proceed func(what string) bool) (moved int, left []string) {
	if s.cfg.Records == nil {
		return 0, nil
	}
	ctx = types.InCluster(ctx)
	for _, v := range s.cfg.Records.Volumes() {
		if v.Node != node || !v.NodeLocal() || ctx.Err() != nil {
			continue
		}
		if now, _ := s.cfg.Records.VolumeOf(v.ID); now.Node != node { // a request has moved or removed it during the earlier moves
			continue
		}
		if users := s.users()[v.ID]; len(users) > 0 {
			left = append(left, fmt.Sprintf("volume %s not moved: it is mounted by sandbox %s", v.Name, users[0].Sandbox))
			continue
		}
		if !proceed("moving volume " + v.Name) {
			break
		}
		if _, err := s.Move(ctx, string(v.ID), ""); err != nil {
			left = append(left, fmt.Sprintf("volume %s not moved: %v", v.Name, err))
			continue
		}
		moved++
	}
	return moved, left
}
