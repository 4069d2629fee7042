package container

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	manifestFile   = "checkpoint.json"
	manifestFormat = 1
)

// manifest describes a checkpoint. It is written last, so a directory without it is incomplete.
type manifest struct {
	Format int             `json:"format"`
	Engine string          `json:"engine"`
	Arch   string          `json:"arch"`
	Kind   engine.SaveKind `json:"kind"`
	// Files maps the checkpoint's other files to their sizes in bytes.
	Files map[string]int64 `json:"files"`
}

// writeManifest completes a checkpoint, and returns the size of its manifest.
func writeManifest(dir string) (int64, error) {
	info, err := os.Stat(filepath.Join(dir, diskFile))
	if err != nil {
		return 0, err
	}
	raw, err := json.Marshal(manifest{
		Format: manifestFormat, Engine: Name, Arch: runtime.GOARCH, Kind: engine.SaveFiles, Files: map[string]int64{diskFile: info.Size()},
	})
	if err != nil {
		return 0, fmt.Errorf("encode %s: %w", manifestFile, err)
	}
	if err := durable.Create(filepath.Join(dir, manifestFile), raw, fileMode); err != nil {
		return 0, err
	}
	return int64(len(raw)), durable.SyncDir(dir)
}

// checkCheckpoint returns ErrInvalid for a checkpoint that is incomplete or does not match the spec, and ErrUnsupported for that of another
// engine. A VM's kernel controls every byte of its disk, so the host must never mount one.
func checkCheckpoint(spec *engine.Spec) error {
	raw, err := os.ReadFile(filepath.Join(spec.Checkpoint, manifestFile))
	switch {
	case errors.Is(err, os.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		return errdefs.Invalidf("it has no %s: it is incomplete or not a checkpoint", manifestFile)
	case err != nil:
		return err
	}
	var m manifest
	if err := json.Unmarshal(raw, &m); err != nil {
		return errdefs.Invalidf("parse %s: %v", manifestFile, err)
	}
	info, err := os.Lstat(filepath.Join(spec.Checkpoint, diskFile))
	switch size := m.Files[diskFile]; {
	case m.Engine != Name:
		return errdefs.Unsupportedf("it was saved by engine %.40q: this one is %q", m.Engine, Name)
	case m.Format != manifestFormat:
		return errdefs.Unsupportedf("it has format %d: this version reads format %d", m.Format, manifestFormat)
	case m.Arch != runtime.GOARCH:
		return errdefs.Unsupportedf("it was saved on %.40q: this host is %q", m.Arch, runtime.GOARCH)
	case err != nil || !info.Mode().IsRegular() || info.Size() != size:
		return errdefs.Invalidf("%s is missing or does not have the %d bytes that were saved", diskFile, size)
	case size/blockSize > spec.Limits.DiskBytes/blockSize:
		return errdefs.Invalidf("its disk has %s: the sandbox's disk limit must be at least that, not %s", types.FormatBytes(size), types.FormatBytes(spec.Limits.DiskBytes))
	case len(spec.Args) == 0:
		return errdefs.Invalidf("it contains only files: a command to run is required")
	}
	return nil
}
