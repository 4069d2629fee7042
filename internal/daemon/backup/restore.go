package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/server/restore"
)

// Directories that a restore creates in the data directory.
const (
	// StagingDir has the extracted backup until it is complete.
	StagingDir = "restore-staging"
	// ReplacedDir has one subdirectory per restore, with the files that the restore replaced or could not put in place.
	ReplacedDir = "restore-replaced"
)

// RestoreOptions says where to restore a backup.
type RestoreOptions struct {
	DataDir, Version string
	// Replace allows a data directory that already has a server's state.
	Replace bool
	// LaunchID replaces the launch ID of the server that wrote the backup, unless it is 0.
	LaunchID uint32
}

// Restored is the result of a restore.
type Restored struct {
	Contents
	// Replaced is the directory with the previous state of the server, or empty if there was none.
	Replaced string `json:"replaced,omitempty"`
	// OwnIdentity means that this host was one of the cluster's several servers, and has retained its start flags and launch ID.
	OwnIdentity bool `json:"own_identity,omitempty"`
	// NodeRetained means that the backup has a node's data, and the host has retained its own instead.
	NodeRetained bool `json:"node_retained,omitempty"`
	// HostFiles are the files outside the data directory that the restore created.
	HostFiles []string `json:"host_files,omitempty"`
	// Skipped maps each file outside the data directory that the restore left unchanged to the backup's copy of it.
	Skipped map[string]string `json:"skipped,omitempty"`
}

// Restore makes a data directory the server of the backup. It changes nothing until it has checked the whole backup, and deletes
// nothing. If it is interrupted, the next call starts over. Errors: ErrInvalid, ErrConflict if the directory is in use or not empty.
func (a *Archive) Restore(ctx context.Context, opt RestoreOptions) (_ Restored, err error) {
	lock, err := datadir.Acquire(ctx, opt.DataDir, opt.Version)
	if err != nil {
		return Restored{}, err
	}
	defer lock.Release()
	if err := join.CheckNotMember(opt.DataDir); err != nil {
		return Restored{}, err
	}
	if datadir.IsServer(opt.DataDir) && !opt.Replace {
		return Restored{}, errdefs.Conflictf("%s already has a server's state: pass --replace to move it aside", opt.DataDir)
	}
	staging := filepath.Join(opt.DataDir, StagingDir)
	if err := os.RemoveAll(staging); err != nil {
		return Restored{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(staging)) }()
	if a.Manifest.Node != nil {
		if a.node, err = beginNodeRestore(ctx, opt.DataDir, a.Manifest.Node); err != nil {
			return Restored{}, err
		}
	}
	if a.node != nil {
		defer func() { err = errors.Join(err, a.node.cleanUp(ctx)) }()
	}
	return a.restoreVia(ctx, staging, opt)
}

// restoreVia extracts the backup to staging, checks it, and moves it into place.
func (a *Archive) restoreVia(ctx context.Context, staging string, opt RestoreOptions) (r Restored, err error) {
	r.NodeRetained = a.Manifest.Node != nil && a.node == nil
	if r.Contents, err = a.stage(ctx, staging, true); err != nil {
		return Restored{}, err
	}
	data := filepath.Join(staging, dataPrefix)
	if err := errors.Join(restore.Mark(filepath.Join(data, serverDir), r.CreatedAt), r.reuseImages(opt.DataDir, data), r.chooseIdentity(data, opt)); err != nil {
		return Restored{}, err
	}
	if a.node != nil {
		if err := a.node.place(); err != nil {
			return Restored{}, fmt.Errorf("restore the node's data: %w", err)
		}
	}
	aside := filepath.Join(opt.DataDir, ReplacedDir, time.Now().UTC().Format("20060102T150405.000Z"))
	if err := r.placeHostFiles(filepath.Join(staging, hostPrefix), filepath.Join(aside, "from-backup"), opt.DataDir); err != nil {
		return Restored{}, fmt.Errorf("restore the settings: %w", err)
	}
	return r, r.placeData(data, opt.DataDir, aside)
}

// reuseImages links the disk images of the replaced state into the restored one. Image files are named by their digest.
func (r *Restored) reuseImages(dataDir, staged string) error {
	from, to := filepath.Join(dataDir, imagesDir), filepath.Join(staged, imagesDir)
	files, _ := os.ReadDir(from) // usually missing
	for _, f := range files {
		if _, needed := r.missing[f.Name()]; !needed {
			continue
		}
		if err := errors.Join(os.MkdirAll(to, 0o700), durable.Link(filepath.Join(from, f.Name()), filepath.Join(to, f.Name()))); err != nil {
			return fmt.Errorf("reuse a disk image: %w", err)
		}
		r.MissingImages = slices.DeleteFunc(r.MissingImages, func(name string) bool { return slices.Contains(r.missing[f.Name()], name) })
	}
	return nil
}

// placeHostFiles creates the missing files outside the data directory. It moves the others to aside. It creates none if the backup is
// from another data directory, because the settings would then refer to that one, or if this host has its own identity.
func (r *Restored) placeHostFiles(staged, aside, dataDir string) error {
	return filepath.WalkDir(staged, func(path string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) || err == nil && e.IsDir() {
			return nil
		}
		if err != nil {
			return err
		}
		info, infoErr := e.Info()
		want, err := os.ReadFile(path) //nolint:gosec // just extracted
		if err = errors.Join(infoErr, err); err != nil {
			return err
		}
		target := strings.TrimPrefix(path, staged)
		have, err := os.ReadFile(target) //nolint:gosec // only compared
		switch {
		case err == nil && bytes.Equal(have, want):
			return nil
		case errors.Is(err, fs.ErrNotExist) && r.DataDir == dataDir && !r.OwnIdentity:
			r.HostFiles = append(r.HostFiles, target)
			return createHostFile(dataDir, target, want, info.Mode().Perm())
		}
		if r.Skipped == nil {
			r.Skipped = map[string]string{}
		}
		r.Skipped[target] = filepath.Join(aside, target)
		return writeFile(r.Skipped[target], info.Mode().Perm(), bytes.NewReader(want))
	})
}

// placeData moves the staged files into the data directory, and those that they replace to aside. The old server directory leaves
// first and the new one arrives last, so a daemon never starts with a mix of both.
func (r *Restored) placeData(staged, dataDir, aside string) error {
	files, err := os.ReadDir(staged)
	if err != nil {
		return err
	}
	names := []string{serverDir}
	for _, f := range files {
		if !slices.Contains([]string{serverDir, "lock", StagingDir, ReplacedDir}, f.Name()) {
			names = append(names, f.Name())
		}
	}
	for _, name := range append(slices.Clip(names), config.OverlayFile) { // a backup without that file has the default range
		if _, err := os.Lstat(filepath.Join(dataDir, name)); err != nil {
			continue
		}
		r.Replaced = aside
		if err := errors.Join(os.MkdirAll(aside, 0o700), durable.Move(filepath.Join(dataDir, name), filepath.Join(aside, name))); err != nil {
			return fmt.Errorf("move the previous state aside: %w", err)
		}
	}
	for _, name := range slices.Backward(names) {
		if err := durable.Move(filepath.Join(staged, name), filepath.Join(dataDir, name)); err != nil {
			return fmt.Errorf("move the restored state into place: %w", err)
		}
	}
	return nil
}
