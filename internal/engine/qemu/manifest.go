package qemu

import (
	"cmp"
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
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	manifestFile   = "checkpoint.json"
	manifestFormat = 1
)

// hardware is the virtual hardware that a memory checkpoint depends on.
type hardware struct {
	Version     string `json:"version"` // of QEMU
	MachineType string `json:"board"`
	// CPUModel is the CPU model. KVM is false if the CPU is emulated.
	CPUModel string `json:"processor"`
	KVM      bool   `json:"kvm,omitempty"`
	Layout   int    `json:"layout"`
	// CPU is nil if version 0.2 or earlier started the guest.
	CPU *qmp.CPU `json:"cpu,omitempty"`
}

// manifest describes a checkpoint. It is written last, so a directory without it is incomplete.
type manifest struct {
	Format   int             `json:"format"`
	Engine   string          `json:"engine"`
	Arch     string          `json:"arch"`
	Hardware hardware        `json:"hardware"`
	Kind     engine.SaveKind `json:"kind"`
	Limits   types.Resources `json:"limits"`
	// Files maps the checkpoint's other files to their sizes in bytes.
	Files map[string]int64 `json:"files"`
}

// hardware returns the hardware of a newly booted guest.
func (e *Engine) hardware() hardware {
	h := &e.cfg.Hardware
	return hardware{Version: h.Version, MachineType: h.MachineType, CPUModel: h.Model, KVM: e.cfg.KVM, Layout: layout, CPU: h.CPU()}
}

// hardwareFor returns the hardware of a guest that starts from a checkpoint. A memory checkpoint retains its machine type and CPU under any
// version of QEMU.
func (e *Engine) hardwareFor(from *manifest) hardware {
	hw := e.hardware()
	if from.Kind == engine.SaveMemory {
		hw.MachineType, hw.CPU = from.Hardware.MachineType, cmp.Or(from.Hardware.CPU, hw.CPU)
	}
	return hw
}

func kindFiles(kind engine.SaveKind) []string {
	if kind == engine.SaveMemory {
		return []string{diskFile, memoryFile}
	}
	return []string{diskFile}
}

// complete writes a checkpoint's manifest, and adds the size of the memory to saved.
func (e *Engine) complete(spec *engine.SaveSpec, g *guest, hw hardware, saved *engine.Saved) error {
	m := manifest{
		Format: manifestFormat, Engine: Name, Arch: runtime.GOARCH, Hardware: hw, Kind: spec.Kind, Limits: g.rec.Limits, Files: map[string]int64{},
	}
	for _, name := range kindFiles(spec.Kind) {
		info, err := os.Stat(filepath.Join(spec.Dir, name))
		if err != nil {
			return err
		}
		m.Files[name] = info.Size()
	}
	saved.MemoryBytes = m.Files[memoryFile]
	saved.Bytes += saved.MemoryBytes
	return m.write(spec.Dir)
}

func (m *manifest) write(dir string) error {
	raw, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode %s: %w", manifestFile, err)
	}
	return durable.Create(filepath.Join(dir, manifestFile), raw, fileMode)
}

// source reads the manifest of spec.Checkpoint, or returns the zero manifest if there is none. It returns ErrInvalid for a checkpoint that
// is incomplete or does not match the spec, and ErrUnsupported for incompatible hardware.
func (e *Engine) source(spec *engine.Spec) (manifest, error) {
	if spec.Checkpoint == "" {
		return manifest{}, nil
	}
	m, err := readManifest(spec.Checkpoint)
	if err == nil {
		err = e.fits(&m, spec)
	}
	if err != nil {
		return manifest{}, fmt.Errorf("checkpoint %s: %w", spec.Checkpoint, err)
	}
	return m, nil
}

func readManifest(dir string) (manifest, error) {
	var m manifest
	raw, err := os.ReadFile(filepath.Join(dir, manifestFile)) //nolint:gosec // the caller's directory
	switch {
	case errors.Is(err, os.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		return m, errdefs.Invalidf("it has no %s: it is incomplete or not a checkpoint", manifestFile)
	case err != nil:
		return m, err
	}
	if err := json.Unmarshal(raw, &m); err != nil {
		return m, errdefs.Invalidf("parse %s: %v", manifestFile, err)
	}
	switch {
	case m.Engine != Name:
		return m, errdefs.Unsupportedf("it was saved by engine %.40q: this one is %q", m.Engine, Name)
	case m.Format != manifestFormat:
		return m, errdefs.Unsupportedf("it has format %d: this version reads format %d", m.Format, manifestFormat)
	case m.Arch != runtime.GOARCH:
		return m, errdefs.Unsupportedf("it was saved on %.40q: this host is %q", m.Arch, runtime.GOARCH)
	case m.Kind != engine.SaveMemory && m.Kind != engine.SaveFiles:
		return m, errdefs.Invalidf("it is of kind %.40q, expected %q or %q", m.Kind, engine.SaveMemory, engine.SaveFiles)
	}
	for _, name := range kindFiles(m.Kind) {
		info, err := os.Lstat(filepath.Join(dir, name))
		if err != nil || !info.Mode().IsRegular() || info.Size() != m.Files[name] {
			return m, errdefs.Invalidf("%s is missing or does not have the %d bytes that were saved", name, m.Files[name])
		}
	}
	return m, nil
}

// fits checks that a checkpoint can be restored on this node with the given spec.
func (e *Engine) fits(m *manifest, spec *engine.Spec) error {
	switch own := e.hardware(); {
	case m.Kind == engine.SaveMemory && (m.Hardware.KVM != own.KVM || m.Hardware.Layout != own.Layout):
		return errdefs.Unsupportedf("it was saved with kvm=%t and device layout %d; this node has kvm=%t and layout %d", m.Hardware.KVM, m.Hardware.Layout, own.KVM, own.Layout)
	case m.Kind == engine.SaveMemory && !e.cfg.Hardware.HasMachineType(m.Hardware.MachineType):
		return errdefs.Unsupportedf("it was saved by QEMU %.20s with the machine type %.40q, which this node's QEMU %s does not know", m.Hardware.Version, m.Hardware.MachineType, own.Version)
	case m.Kind == engine.SaveMemory && m.Limits != spec.Limits:
		return errdefs.Invalidf("it was saved with limits %+v and cannot be restored with %+v", m.Limits, spec.Limits)
	case m.Limits.DiskBytes > spec.Limits.DiskBytes:
		return errdefs.Invalidf("its disk has %s: the sandbox's disk limit must be at least that, not %s", types.FormatBytes(m.Limits.DiskBytes), types.FormatBytes(spec.Limits.DiskBytes))
	case m.Kind == engine.SaveFiles && len(spec.Args) == 0:
		return errdefs.Invalidf("it contains only files: a command to run is required")
	}
	return nil
}
