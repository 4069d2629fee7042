package image

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// newTree is the name prefix of trees that are still being written to the cache.
const newTree = "new-"

// takeCached loads the tree of an earlier bootstrap. It reports whether a recent, intact one was found.
func (b *build) takeCached(ctx context.Context, cached string) (bool, error) {
	info, err := os.Stat(cached)
	if err != nil || time.Since(info.ModTime()) >= b.store.cfg.CacheAge {
		return false, nil //nolint:nilerr // a cache miss
	}
	if err = b.loadTree(ctx, cached); err == nil {
		return true, nil
	}
	if ctx.Err() != nil {
		return false, err
	}
	b.store.log.WarnContext(ctx, "cached debian tree unusable", slog.String("path", cached), slog.Any("err", err))
	b.tree = tree.New(b.store.cfg.Limits)
	return false, os.Remove(cached)
}

// newestTree returns the latest cached tree of a suite, whatever its packages. info is nil if there is none.
func (s *Store) newestTree(suite, arch string) (path string, info os.FileInfo) {
	entries, _ := os.ReadDir(s.debianDir()) // a cache miss
	for _, e := range entries {
		found, err := e.Info()
		if err == nil && strings.HasPrefix(e.Name(), suite+"-"+arch+"-") && (info == nil || found.ModTime().After(info.ModTime())) {
			path, info = filepath.Join(s.debianDir(), e.Name()), found
		}
	}
	return path, info
}

// saveTree caches the tree for later builds. The temporary file is in the cache directory, because the cache may be on another file system
// and shared with other stores.
func (b *build) saveTree(ctx context.Context, path string) error {
	b.report(Progress{Step: "bootstrap", Fraction: bootstrapShare, Message: "caching the bootstrapped tree"})
	f, err := os.CreateTemp(filepath.Dir(path), newTree)
	if err != nil {
		return err
	}
	z, err := zstd.NewWriter(f, zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err == nil {
		err = errors.Join(b.tree.WriteTar(ctx, z), z.Close())
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = durable.Move(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}

// clearNewTrees removes the temporary files of interrupted builds. It skips recent ones, which may belong to another store.
func (s *Store) clearNewTrees() error {
	const young = time.Hour
	left, err := filepath.Glob(filepath.Join(s.debianDir(), newTree+"*"))
	if err != nil {
		return err
	}
	for _, name := range left {
		if info, err := os.Lstat(name); err != nil || time.Since(info.ModTime()) < young {
			continue
		}
		if err := os.Remove(name); err != nil {
			return err
		}
	}
	return nil
}

// loadTree reads a tree that saveTree wrote.
func (b *build) loadTree(ctx context.Context, path string) error {
	f, err := os.Open(path) //nolint:gosec // a file of the store's own
	if err != nil {
		return err
	}
	return errors.Join(b.loadTreeFrom(ctx, f), f.Close())
}

func (b *build) loadTreeFrom(ctx context.Context, f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	b.report(Progress{Step: "bootstrap", Message: "using the tree bootstrapped on " + info.ModTime().Format(time.DateOnly)})
	plain, closePlain, err := decompress(&countReader{ctx: ctx, r: f, report: func(n int64) {
		b.report(Progress{Step: "bootstrap", Fraction: filledShare * float64(n) / float64(info.Size())})
	}})
	if err != nil {
		return err
	}
	defer closePlain()
	if err := b.tree.ApplyLayer(ctx, plain, b.spool); err != nil {
		return fmt.Errorf("read %s: %w", f.Name(), err)
	}
	return nil
}

// Prefetch fills the cache for a later Build of the request, which may use another store with the same CacheDir. It has an
// effect only if the first available source is a Debian suite.
func (s *Store) Prefetch(ctx context.Context, req Request) (err error) {
	available, err := s.Describe(ctx, req)
	if err != nil {
		return err
	}
	src, err := ParseSource(available.Source)
	if err != nil || src.Kind != KindDebian {
		return err
	}
	b, err := s.newBuild(src, req, func(Progress) {})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	if b.spool, err = tree.NewSpool(b.work); err != nil {
		return err
	}
	return b.fromDebian(ctx)
}
