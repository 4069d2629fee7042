package gvisor

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/sentry/state/checkpointfiles"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/nested"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	manifestFile      = "checkpoint.json"
	manifestFormat    = 1
	formatBases       = 2        // of a memory checkpoint with bases
	maxManifest       = 16 << 20 // it lists open files
	engineName        = "gvisor"
	blockSize         = 512 // the unit of st_blocks
	maxCheckpointFile = 1 << 46
)

// manifest describes a checkpoint. It is written last, so a directory without it is incomplete.
type manifest struct {
	Format   int             `json:"format"`
	Engine   string          `json:"engine"`
	Version  string          `json:"version"` // of gVisor; see needs
	Arch     string          `json:"arch"`
	Kind     engine.SaveKind `json:"kind"`
	Limits   types.Resources `json:"limits"`
	Hostname string          `json:"hostname"`
	// KVM means that the guest ran on gVisor's KVM platform.
	KVM bool `json:"kvm,omitempty"`
	// Driver is the version of the GPU driver; empty for a guest without GPUs.
	Driver string `json:"driver,omitempty"`
	// RecordFormat is the format of the disk's objects in a memory checkpoint: packed.Format or nested.Format.
	RecordFormat int `json:"record_format,omitempty"`
	// DiskBytes is the size of the guest's writes to its root.
	DiskBytes int64 `json:"disk_bytes"`
	// Mounts are the guest's mount paths.
	Mounts []string `json:"mounts,omitempty"`
	// SavedAt is the last time at which the guest is known to have held the locks in the checkpoint. Holder has held them since.
	SavedAt time.Time  `json:"saved_at,omitzero"`
	Holder  lockHolder `json:"lock_holder,omitzero"`
	// OpenFiles are the files in shared directories that the guest was using.
	OpenFiles []mounts.OpenFile `json:"open_files,omitempty"`
	// OpenDirs are such directories. A sentry before 0.5 reports none.
	OpenDirs []mounts.OpenFile `json:"open_dirs,omitempty"`
	// UnlinkedBytes is how much of the state file is the content of deleted files.
	UnlinkedBytes int64 `json:"unlinked_bytes,omitempty"`
	// Omitted locates the memory that a stream omits.
	Omitted bases.Table `json:"omitted,omitzero"`
	// Files lists the other files of the checkpoint.
	Files map[string]savedFile `json:"files"`
}

// savedFile is the expected size and checksum of a checkpoint file.
type savedFile struct {
	Bytes int64 `json:"bytes"`
	// CRC32C is the checksum of the content. The pages file has none: it is most of a checkpoint, and damage to it affects only the guest.
	// Damage to any other file would make the sentry's decoder panic.
	CRC32C uint32 `json:"crc32c"`
}

// kindFiles returns the names of the files that gVisor writes for a kind of checkpoint.
func kindFiles(kind engine.SaveKind) []string {
	pages := []string{checkpointfiles.PagesMetadataFileName, checkpointfiles.PagesFileName}
	switch kind {
	case engine.SaveMemory:
		return append([]string{checkpointfiles.StateFileName}, pages...)
	case engine.SaveFiles, engine.SaveLayer:
		return append([]string{checkpointfiles.FSCheckpointManifestFileName, checkpointfiles.FSCheckpointMultiTarFileName}, pages...)
	}
	return nil
}

// sum returns the checksum of a checkpoint file, or 0 for a file with pages.
func sum(f *os.File, name string) (uint32, error) {
	if name == checkpointfiles.PagesFileName || engine.IsShared(name) {
		return 0, nil
	}
	h := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	_, err := io.Copy(h, io.NewSectionReader(f, 0, maxCheckpointFile))
	return h.Sum32(), err
}

// verify compares a checkpoint's files with the checksums in its manifest. It returns ErrInvalid for a damaged file.
func (m manifest) verify(dir string) error {
	for name, want := range m.Files {
		f, err := os.Open(filepath.Join(dir, name)) //nolint:gosec // parseManifest has checked the name
		if err != nil {
			return fmt.Errorf("open checkpoint: %w", err)
		}
		got, err := sum(f, name)
		_ = f.Close() // read-only
		switch {
		case err != nil:
			return fmt.Errorf("read checkpoint %s: %w", dir, err)
		case got != want.CRC32C:
			return errdefs.Invalidf("checkpoint %s: %s is damaged: its CRC-32C is %08x, and was %08x when it was saved",
				dir, name, got, want.CRC32C)
		}
	}
	return nil
}

// writeManifest completes a checkpoint.
func writeManifest(dir string, m manifest) error {
	raw, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode %s: %w", manifestFile, err)
	}
	if len(raw) > maxManifest && len(m.OpenDirs) > 0 { // a restore rarely needs them
		m.OpenDirs = nil
		return writeManifest(dir, m)
	}
	if len(raw) > maxManifest {
		return errdefs.Invalidf("the sandbox has %d files of shared volumes open, which is too many to save", len(m.OpenFiles))
	}
	return durable.Create(filepath.Join(dir, manifestFile), raw, fileMode)
}

// readManifest reads a checkpoint's manifest and checks the sizes of its files. It returns ErrInvalid for an incomplete checkpoint, and
// ErrUnsupported for one of another engine, format or architecture.
func readManifest(dir string) (manifest, error) {
	f, err := os.Open(filepath.Join(dir, manifestFile)) //nolint:gosec // the caller's directory
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return manifest{}, errdefs.Invalidf("checkpoint %s: it has no %s: it is incomplete or not a checkpoint", dir, manifestFile)
	}
	if err != nil {
		return manifest{}, fmt.Errorf("open checkpoint: %w", err)
	}
	defer func() { _ = f.Close() }() // read-only
	raw, err := io.ReadAll(io.LimitReader(f, maxManifest))
	if err != nil {
		return manifest{}, fmt.Errorf("read checkpoint %s: %w", dir, err)
	}
	m, err := parseManifest(raw)
	if err != nil {
		return manifest{}, fmt.Errorf("checkpoint %s: %w", dir, err)
	}
	if st, err := f.Stat(); err == nil && m.SavedAt.IsZero() { // saved by version 0.2
		m.SavedAt = st.ModTime()
	}
	for name, want := range m.Files {
		st, err := os.Lstat(filepath.Join(dir, name))
		switch {
		case errors.Is(err, os.ErrNotExist):
			return manifest{}, errdefs.Invalidf("checkpoint %s: %s is missing", dir, name)
		case err != nil:
			return manifest{}, fmt.Errorf("checkpoint %s: %w", dir, err)
		case !st.Mode().IsRegular() || st.Size() != want.Bytes:
			return manifest{}, errdefs.Invalidf("checkpoint %s: %s has %d bytes, and had %d when it was saved", dir, name, st.Size(), want.Bytes)
		}
	}
	return m, nil
}

// expectedFiles returns the names that Files must have.
func (m manifest) expectedFiles() []string {
	names := kindFiles(m.Kind)
	if m.Format != formatBases {
		return names
	}
	for name := range m.Files {
		if engine.IsShared(name) {
			names = append(names, name)
		}
	}
	return append(names, tableFile)
}

// parseManifest parses and validates a manifest without accessing the checkpoint's files.
func parseManifest(raw []byte) (manifest, error) {
	var m manifest
	if err := json.Unmarshal(raw, &m); err != nil {
		return manifest{}, errdefs.Invalidf("parse %s: %v", manifestFile, err)
	}
	switch {
	case m.Engine != engineName:
		return manifest{}, errdefs.Unsupportedf("it was saved by engine %.40q: this one is %q", m.Engine, engineName)
	case m.Format != manifestFormat && (m.Format != formatBases || m.Kind != engine.SaveMemory):
		return manifest{}, errdefs.Unsupportedf("it has format %d, which this version cannot read", m.Format)
	case m.RecordFormat > nested.Format && m.Version == moduleVersion():
		return manifest{}, errdefs.Unsupportedf("its directories have format %d, which this version cannot read", m.RecordFormat)
	case m.Arch != runtime.GOARCH:
		return manifest{}, errdefs.Unsupportedf("it was saved on %.40q: this host is %q", m.Arch, runtime.GOARCH)
	case m.Kind != engine.SaveMemory && m.Kind != engine.SaveFiles:
		return manifest{}, errdefs.Invalidf("it is of kind %.40q, expected %q or %q", m.Kind, engine.SaveMemory, engine.SaveFiles)
	}
	names := m.expectedFiles()
	if len(m.Files) != len(names) {
		return manifest{}, errdefs.Invalidf("its %s lists %d files, expected %d", manifestFile, len(m.Files), len(names))
	}
	for _, name := range names {
		if f, ok := m.Files[name]; !ok || f.Bytes < 0 || f.Bytes > maxCheckpointFile {
			return manifest{}, errdefs.Invalidf("its %s has no valid entry for %s (%d bytes)", manifestFile, name, f.Bytes)
		}
	}
	return m, nil
}
