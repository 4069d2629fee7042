package qemu

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	// bootSnapshotDir contains the boot snapshots, one directory per key.
	bootSnapshotDir = ".prints"
	// pagesFile contains a VM's raw memory, which all guests from the snapshot share. memoryFile then has only the remaining state.
	pagesFile = "pages"
	// maxBootSnapshots limits the number of boot snapshots. The least recently used are deleted.
	maxBootSnapshots = 16
	// convertTimeout limits the background conversion of a snapshot.
	convertTimeout = 2 * time.Minute
	// converterNode is the node part of the ID of the temporary VM for that conversion.
	converterNode = "prints"
)

// snapshotKey returns the key of the boot snapshot that a guest can start from, or "" if it cannot use one.
func (e *Engine) snapshotKey(spec *engine.Spec) string {
	if spec.Checkpoint != "" || spec.Stream != nil || spec.Owner == "" {
		return ""
	}
	raw, err := json.Marshal([]any{spec.Owner, spec.RootFS, spec.Args, spec.Env, spec.Limits, e.hardware(), filepath.Base(e.start.kernel), filepath.Base(e.start.initramfs)})
	if err != nil {
		return "" // unreachable for these types
	}
	sum := sha256.Sum256(raw)
	return hex.EncodeToString(sum[:])
}

func (e *Engine) snapshotDir(kind string) string {
	return filepath.Join(e.cfg.Root, bootSnapshotDir, kind)
}

// startFromSnapshot starts a guest from a boot snapshot. It reports false if there is none or it is unusable.
func (e *Engine) startFromSnapshot(ctx context.Context, spec *engine.Spec) (bool, error) {
	kind := e.snapshotKey(spec)
	if kind == "" {
		return false, nil
	}
	e.snapshots.RLock()
	defer e.snapshots.RUnlock() // prevents its deletion
	dir := e.snapshotDir(kind)
	m, err := readManifest(dir)
	if err != nil {
		return false, nil // no snapshot
	}
	now := time.Now()
	_ = os.Chtimes(dir, now, now) // on failure it is only evicted sooner
	printed := *spec
	printed.Checkpoint = dir
	err = e.launch(ctx, &startOp{e: e, spec: printed, dir: e.dir(spec.ID), from: m, snapshotKey: kind, pages: filepath.Join(dir, pagesFile)})
	if err == nil || ctx.Err() != nil || errors.Is(err, errdefs.ErrConflict) {
		return true, err
	}
	e.log.WarnContext(ctx, "cannot restore boot snapshot, booting the guest instead", slog.String("sandbox_id", string(spec.ID)), slog.Any("err", err))
	_ = os.Remove(filepath.Join(dir, manifestFile)) // so that SaveBootSnapshot replaces it
	return false, nil
}

// SaveBootSnapshot implements engine.BootSnapshotter.
func (e *Engine) SaveBootSnapshot(ctx context.Context, id types.SandboxID) error {
	g, err := e.guests.Find(id)
	if err != nil || g.snapshotKey == "" || !g.running() {
		return err
	}
	dir := e.snapshotDir(g.snapshotKey)
	if _, err := os.Stat(filepath.Join(dir, manifestFile)); err == nil {
		return nil
	}
	if _, busy := e.converting.LoadOrStore(g.snapshotKey, true); busy {
		return nil
	}
	half := filepath.Join(e.cfg.Root, bootSnapshotDir, "."+g.snapshotKey)
	err = errors.Join(os.RemoveAll(half), os.MkdirAll(half, dirMode))
	if err == nil {
		_, err = e.Save(ctx, id, engine.SaveSpec{Kind: engine.SaveMemory, Dir: half})
	}
	if err != nil {
		e.converting.Delete(g.snapshotKey)
		return errors.Join(err, os.RemoveAll(half))
	}
	e.work.Go(func() {
		defer e.converting.Delete(g.snapshotKey)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), convertTimeout)
		defer cancel()
		err := e.convertSnapshot(ctx, g, half)
		if err == nil {
			err = e.publishSnapshot(half, dir)
		}
		if err != nil {
			e.log.WarnContext(ctx, "cannot save boot snapshot", slog.String("sandbox_id", string(id)), slog.Any("err", errors.Join(err, os.RemoveAll(half))))
		}
	})
	return nil
}

// convertSnapshot converts a checkpoint into one with a separate pages file. A temporary VM loads the checkpoint and never runs.
func (e *Engine) convertSnapshot(ctx context.Context, g *guest, dir string) error {
	m, err := readManifest(dir)
	if err != nil {
		return err
	}
	spec := g.spec
	spec.ID, spec.NetNS, spec.Checkpoint = types.NewSandboxID(converterNode), "", dir
	pages := filepath.Join(dir, pagesFile)
	if err := os.WriteFile(pages, nil, fileMode); err != nil {
		return err
	}
	if err := errors.Join(os.Chown(pages, jail.Nobody, jail.Nobody), os.Truncate(pages, spec.Limits.MemoryBytes)); err != nil {
		return err
	}
	if err := e.guests.Reserve(spec.ID); err != nil {
		return err
	}
	s := &startOp{e: e, spec: spec, dir: e.dir(spec.ID), from: m, pages: pages, fills: true}
	rest := filepath.Join(dir, memoryFile+".new")
	err = s.open(ctx)
	if err == nil {
		err = s.spawn()
	}
	closefds.All(s.files)
	if err == nil {
		s.guest.watch()
		err = control(ctx, s.dir, func(c *qmp.Client) error {
			if err := load(ctx, c, filepath.Join(dir, memoryFile)); err != nil {
				return err
			}
			if err := skipPages(ctx, c, true); err != nil {
				return err
			}
			return write(ctx, c, rest, spec.Limits)
		})
	}
	if err != nil {
		return s.undo(ctx, err)
	}
	if err := s.discard(ctx); err != nil {
		return err
	}
	info, err := os.Stat(rest)
	if err != nil {
		return err
	}
	m.Files[memoryFile] = info.Size()
	if err := errors.Join(os.Rename(rest, filepath.Join(dir, memoryFile)), os.Remove(filepath.Join(dir, manifestFile))); err != nil {
		return err
	}
	return m.write(dir)
}

// skipPages sets whether a migration omits memory that is backed by a shared file. A checkpoint must be loaded with the setting that it was
// saved with.
func skipPages(ctx context.Context, c *qmp.Client, skip bool) error {
	return c.Do(ctx, "migrate-set-capabilities", map[string]any{
		"capabilities": []map[string]any{{"capability": "x-ignore-shared", "state": skip}},
	}, nil)
}

// publishSnapshot publishes a boot snapshot and evicts the least recently used ones.
func (e *Engine) publishSnapshot(half, dir string) error {
	e.snapshots.Lock()
	defer e.snapshots.Unlock()
	if err := errors.Join(os.RemoveAll(dir), durable.MoveTree(half, dir)); err != nil {
		return fmt.Errorf("store boot snapshot: %w", err)
	}
	entries, err := os.ReadDir(filepath.Dir(dir))
	if err != nil {
		return err
	}
	type print struct {
		path string
		used time.Time
	}
	var all []print
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && entry.Name()[0] != '.' {
			all = append(all, print{filepath.Join(filepath.Dir(dir), entry.Name()), info.ModTime()})
		}
	}
	slices.SortFunc(all, func(a, b print) int { return b.used.Compare(a.used) })
	var errs []error
	for _, p := range all[min(len(all), maxBootSnapshots):] {
		errs = append(errs, os.RemoveAll(p.path))
	}
	return errors.Join(errs...)
}
