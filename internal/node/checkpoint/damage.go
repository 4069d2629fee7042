package checkpoint

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	quarantinePrefix = ".damaged-"
	// quarantineAge is how long a damaged checkpoint is retained, unless a good copy arrives.
	quarantineAge = 7 * 24 * time.Hour
)

// Damage is a checkpoint that has failed its verification.
type Damage struct {
	Manifest Manifest
	Err      error
}

// markDamaged records that a file of a checkpoint is damaged, and returns the error for it.
func (s *Store) markDamaged(e *entry, name, what string) error {
	err := fmt.Errorf("%w %w: %s %s", errdefs.Unavailablef("checkpoint %s is", e.manifest.ID), ErrDamaged, name, what)
	s.mu.Lock()
	if e.damage == nil {
		e.damage = err
	}
	s.mu.Unlock()
	signal(s.damaged)
	s.suspectShared(name)
	return err
}

// Damage returns ErrDamaged if the checkpoint is known to be damaged. Its files can then no longer be sent or linked.
func (h *Held) Damage() error {
	h.store.mu.Lock()
	defer h.store.mu.Unlock()
	return h.entry.damage
}

// AwaitDamage returns each damaged checkpoint once. It reports false when ctx is done. It supports one caller at a time.
func (s *Store) AwaitDamage(ctx context.Context) (Damage, bool) {
	for {
		if d, ok := s.takeDamage(); ok {
			return d, true
		}
		select {
		case <-ctx.Done():
			return Damage{}, false
		case <-s.damaged:
		}
	}
}

func (s *Store) takeDamage() (Damage, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		if e.damage != nil && !e.reported && !e.pendingDelete {
			e.reported = true
			return Damage{e.manifest, e.damage}, true
		}
	}
	return Damage{}, false
}

// Quarantine is Remove for a damaged checkpoint, and does nothing for any other. It retains the files for an administrator.
func (s *Store) Quarantine(id string) error {
	s.mu.Lock()
	e := s.entries[id]
	damaged := e != nil && e.damage != nil && !e.pendingDelete
	if damaged {
		e.quarantined = true
	}
	s.mu.Unlock()
	if !damaged {
		return nil
	}
	return s.Remove(id)
}

// moveToQuarantine renames a checkpoint out of the store.
func (s *Store) moveToQuarantine(id string) error {
	to, now := filepath.Join(s.dir, quarantinePrefix+id), time.Now()
	_ = os.Remove(filepath.Join(s.path(id), removeMark)) // exists only if the checkpoint was pinned
	_ = os.Chtimes(s.path(id), now, now)                 // on failure, Sweep deletes it sooner
	err := os.RemoveAll(to)
	if err == nil {
		err = durable.Move(s.path(id), to)
	}
	if err != nil {
		return fmt.Errorf("quarantine checkpoint %s: %w", id, err)
	}
	return nil
}

// sweepQuarantine deletes a directory if it is a damaged checkpoint that is old or has been replaced.
func (s *Store) sweepQuarantine(name string) error {
	id, ok := strings.CutPrefix(name, quarantinePrefix)
	if !ok {
		return nil
	}
	path := filepath.Join(s.dir, name)
	if _, err := s.Get(id); err == nil || time.Since(lastModified(path)) >= quarantineAge {
		return os.RemoveAll(path)
	}
	return nil
}
