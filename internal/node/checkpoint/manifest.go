package checkpoint

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	manifestFile   = "manifest.json"
	manifestFormat = 1
	// maxManifest limits the size of a manifest, whose environment may have 1 MiB.
	maxManifest = 4 << 20
	maxIDBytes  = 64
)

// Manifest describes a checkpoint.
type Manifest struct {
	// Format is the manifest's format version. Commit sets it.
	Format int                  `json:"format"`
	ID     string               `json:"id"`
	Kind   types.CheckpointKind `json:"kind"`
	// ImageDigest is the image that the sandbox ran from. Restoring the checkpoint requires it.
	ImageDigest string          `json:"image_digest"`
	Resources   types.Resources `json:"resources"`
	// Bytes is the disk usage, including reflinked blocks since 0.3. MemoryBytes is the part that is memory.
	Bytes       int64 `json:"bytes"`
	MemoryBytes int64 `json:"memory_bytes,omitempty"`
	// Engine is the sandbox's engine. It is empty for gVisor, and in checkpoints from before 0.3.
	Engine types.Engine `json:"engine,omitempty"`
	// Project is the name of the sandbox's project. It is empty in checkpoints from before 0.3.
	Project string `json:"project,omitempty"`
	// Unconfirmed means that only the node that sent the checkpoint vouches for Project.
	Unconfirmed bool `json:"unconfirmed,omitempty"`
	// SandboxID is the saved sandbox. It is empty for a build's checkpoint.
	SandboxID types.SandboxID `json:"sandbox_id,omitempty"`
	// Ancestors are the checkpoints and sandboxes from which the sandbox has inherited files, nearest first.
	Ancestors []string `json:"ancestors,omitempty"`
	// Secure means that the guest agent requires the access token of SandboxID.
	Secure bool `json:"secure,omitempty"`
	// AgentToken is the guest agent's token, if it was generated for the sandbox. The saved memory contains it too.
	AgentToken string              `json:"agent_token,omitempty"`
	Guest      types.GuestSettings `json:"guest,omitzero"`
	// Pause means that this is a sandbox's pause checkpoint, which belongs to that sandbox's record.
	Pause bool `json:"pause,omitempty"`
	// Replica means that this is a copy for the case that the sandbox's own node is lost.
	Replica   bool      `json:"replica,omitempty"`
	CreatedAt time.Time `json:"created_at"`
	// Origin is the checkpoint that this one shares its files with, if any. Commit sets it.
	Origin string `json:"origin,omitempty"`
	// Files has the size in bytes of each file of the engine; Commit sets it.
	Files map[string]int64 `json:"files"`
	// SharedBytes has the part of Bytes in each file that other checkpoints may have too (see engine.IsShared). Commit sets it.
	SharedBytes map[string]int64 `json:"shared_bytes,omitempty"`
}

// CheckID returns ErrInvalid unless id has 1 to 64 characters of a-z, 0-9 and '-'.
func CheckID(id string) error {
	plain := func(c rune) bool { return c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '-' }
	if id == "" || len(id) > maxIDBytes || strings.ContainsFunc(id, func(c rune) bool { return !plain(c) }) {
		return errdefs.Invalidf("checkpoint id %.80q: expected 1 to %d characters of a-z, 0-9 and '-'", id, maxIDBytes)
	}
	return nil
}

// parseManifest parses a manifest and validates it without reading other files.
func parseManifest(raw []byte) (Manifest, error) {
	var m Manifest
	if err := json.Unmarshal(raw, &m); err != nil {
		return Manifest{}, errdefs.Invalidf("parse %s: %v", manifestFile, err)
	}
	if m.Format != manifestFormat {
		return Manifest{}, errdefs.Unsupportedf("%s has format %d: this version reads format %d", manifestFile, m.Format, manifestFormat)
	}
	if err := m.check(); err != nil {
		return Manifest{}, err
	}
	for name, size := range m.Files {
		if size < 0 || name != filepath.Base(name) || name == "." || name == ".." || name == "/" {
			return Manifest{}, errdefs.Invalidf("%s: file %.80q of %d bytes: expected a plain name and a size", manifestFile, name, size)
		}
	}
	return m, nil
}

// check validates the manifest's fields.
func (m *Manifest) check() error {
	if err := CheckID(m.ID); err != nil {
		return err
	}
	switch {
	case m.Kind != types.CheckpointMemory && m.Kind != types.CheckpointFiles:
		return errdefs.Invalidf("checkpoint %s: kind %.40q: expected %q or %q", m.ID, m.Kind, types.CheckpointMemory, types.CheckpointFiles)
	case m.Bytes < 0:
		return errdefs.Invalidf("checkpoint %s: %d bytes: expected 0 or more", m.ID, m.Bytes)
	}
	return nil
}
