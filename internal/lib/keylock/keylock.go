// Package keylock provides one lock per key. A wait for a lock ends with its context, and an unlocked key uses no memory.
//
// Concurrency: a Set is safe for concurrent use. Its mutex is never held during a wait.
package keylock

import (
	"context"
	"sync"
)

// Set has a lock for each key. The zero value is ready to use.
type Set[K comparable] struct {
	// Busy returns the error of an Acquire whose context ended. If it is nil, Acquire returns the context's error. Set it before the first use.
	Busy func(key K) error

	mu   sync.Mutex
	held map[K]chan struct{} // closed on release
}

// Try locks a key unless it is already locked.
func (s *Set[K]) Try(key K) (release func(), ok bool) {
	release, _ = s.try(key)
	return release, release != nil
}

// Acquire locks a key, waiting if necessary. It fails only if ctx ends during the wait.
func (s *Set[K]) Acquire(ctx context.Context, key K) (release func(), err error) {
	for {
		release, released := s.try(key)
		if release != nil {
			return release, nil
		}
		select {
		case <-released:
		case <-ctx.Done():
			if s.Busy != nil {
				return nil, s.Busy(key)
			}
			return nil, ctx.Err()
		}
	}
}

// try locks a key, or returns a channel that the current holder closes.
func (s *Set[K]) try(key K) (release func(), released <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if done := s.held[key]; done != nil {
		return nil, done
	}
	if s.held == nil {
		s.held = make(map[K]chan struct{})
	}
	done := make(chan struct{})
	s.held[key] = done
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.held, key)
		close(done)
	}, nil
}

// Held reports whether a key is locked now.
func (s *Set[K]) Held(key K) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held[key] != nil
}
