package webhook

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// record is the stored form of a webhook.
type record struct {
	Hook
	// After is the ID of the last processed event.
	After int64 `json:"after"`
	// Refused are events that the receiver rejected. They are retried out of order.
	Refused    []refusal  `json:"refused,omitempty"`
	Deliveries []Delivery `json:"deliveries,omitempty"`
	Attempts   []Attempt  `json:"attempts,omitempty"`
	Hours      []Hour     `json:"hours,omitempty"`
}

// Records stores each webhook as a document that is named after its ID. Deleting a missing document is not an error.
type Records interface {
	List(ctx context.Context) (map[string][]byte, error)
	Put(ctx context.Context, id string, content []byte) error
	Delete(ctx context.Context, id string) error
}

// Dir is a directory with one file per webhook. It implements Records for a single server.
type Dir string

func (d Dir) path(id string) string { return filepath.Join(string(d), id+".json") }

// List returns the content of each file, which is nil if the file is unreadable.
func (d Dir) List(context.Context) (map[string][]byte, error) {
	names, err := filepath.Glob(d.path("*"))
	out := make(map[string][]byte, len(names))
	for _, name := range names {
		out[strings.TrimSuffix(filepath.Base(name), ".json")], _ = os.ReadFile(name) //nolint:gosec // the server's own directory
	}
	return out, err
}

// Put writes a file.
func (d Dir) Put(_ context.Context, id string, content []byte) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	return durable.Write(d.path(id), content, 0o600)
}

// Delete deletes a file.
func (d Dir) Delete(_ context.Context, id string) error {
	if err := os.Remove(d.path(id)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// Load reads the stored webhooks, and deletes those whose project no longer exists. It skips unreadable ones and leaves them in place.
func (hs *Manager) Load(ctx context.Context, exists func(context.Context, types.Project) error) error {
	if hs.cfg.Records == nil {
		return nil
	}
	all, err := hs.cfg.Records.List(ctx)
	if err != nil {
		return fmt.Errorf("find webhooks: %w", err)
	}
	for id, text := range all {
		var r record
		if err := json.Unmarshal(text, &r); err != nil || r.ID != id {
			hs.cfg.Log.LogAttrs(ctx, slog.LevelError, "stored webhook is unreadable; the webhook is disabled", slog.String("webhook", id), slog.Any("err", err))
			continue
		}
		if errors.Is(exists(ctx, r.Project), errdefs.ErrNotFound) {
			if err := hs.cfg.Records.Delete(ctx, id); err != nil {
				return fmt.Errorf("remove a webhook of a deleted project: %w", err)
			}
			continue
		}
		hs.all[id] = newSender(hs, r)
	}
	hs.listen()
	return nil
}

// saveInterval is how far a webhook's record may lag. After a crash, the events from that period are sent again.
const saveInterval = 2 * time.Second

// save stores the webhook.
func (s *sender) save(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.write(ctx)
}

// write requires mu.
func (s *sender) write(ctx context.Context) error {
	if s.gone {
		return nil
	}
	text, err := json.Marshal(s.state)
	if err != nil {
		return fmt.Errorf("encode webhook %s: %w", s.state.ID, err)
	}
	if err := s.hooks.cfg.Records.Put(ctx, s.state.ID, text); err != nil {
		return fmt.Errorf("save webhook %s: %w", s.state.ID, err)
	}
	s.saved, s.dirty = time.Now(), false
	return nil
}

// drop stops a webhook and deletes its record. It requires the manager's mu.
func (hs *Manager) drop(ctx context.Context, s *sender) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := hs.cfg.Records.Delete(ctx, s.state.ID); err != nil {
		return fmt.Errorf("remove webhook %s: %w", s.state.ID, err)
	}
	s.gone = true
	if s.stop != nil {
		s.stop()
	}
	delete(hs.all, s.state.ID)
	hs.listen()
	return nil
}
