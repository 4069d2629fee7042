package acme

import (
	"context"
	"errors"
	"io/fs"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/caddyserver/certmagic"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// DocumentKind is the kind of this package's documents in the store.
const DocumentKind = "acme"

// Documents stores encrypted files. Get returns ErrNotFound for a missing one.
type Documents interface {
	Get(ctx context.Context, name string) ([]byte, error)
	List(ctx context.Context) (map[string][]byte, error)
	Put(ctx context.Context, name string, content []byte) error
	Delete(ctx context.Context, name string) error
}

// storage implements certmagic.Storage. Its locks are local, because the store accepts writes only from the leader.
type storage struct {
	docs Documents

	mu    sync.Mutex
	locks map[string]chan struct{}
}

func (s *storage) lock(name string) chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locks == nil {
		s.locks = map[string]chan struct{}{}
	}
	if s.locks[name] == nil {
		s.locks[name] = make(chan struct{}, 1)
	}
	return s.locks[name]
}

func (s *storage) Lock(ctx context.Context, name string) error {
	select {
	case s.lock(name) <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *storage) Unlock(_ context.Context, name string) error {
	<-s.lock(name)
	return nil
}

func (s *storage) Store(ctx context.Context, key string, value []byte) error {
	return s.docs.Put(ctx, url.PathEscape(key), value)
}

func (s *storage) Load(ctx context.Context, key string) ([]byte, error) {
	value, err := s.docs.Get(ctx, url.PathEscape(key))
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil, fs.ErrNotExist
	}
	return value, err
}

func (s *storage) Delete(ctx context.Context, key string) error {
	below, err := s.List(ctx, key, true)
	for _, key := range append(below, key) {
		err = errors.Join(err, s.docs.Delete(ctx, url.PathEscape(key)))
	}
	return err
}

func (s *storage) Exists(ctx context.Context, key string) bool {
	_, err := s.Stat(ctx, key)
	return err == nil
}

func (s *storage) Stat(ctx context.Context, key string) (certmagic.KeyInfo, error) {
	if below, err := s.List(ctx, key, false); err != nil || len(below) > 0 {
		return certmagic.KeyInfo{Key: key}, err
	}
	value, err := s.Load(ctx, key)
	return certmagic.KeyInfo{Key: key, Size: int64(len(value)), IsTerminal: true}, err
}

func (s *storage) List(ctx context.Context, dir string, recursive bool) (keys []string, err error) {
	all, err := s.docs.List(ctx)
	for name := range all {
		key, _ := url.PathUnescape(name) // Store has escaped it
		if rest, ok := strings.CutPrefix(key, dir+"/"); ok {
			if !recursive {
				rest, _, _ = strings.Cut(rest, "/")
			}
			keys = append(keys, dir+"/"+rest)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys), err
}
