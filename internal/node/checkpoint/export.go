package checkpoint

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// maxParcel limits the size of a parcel.
	maxParcel = 4 << 20
	// MaxHead is the maximum size of an encoded Head.
	MaxHead = maxManifest + 2*maxParcel
)

// Head is the header that precedes a checkpoint's files in a transfer.
type Head struct {
	Manifest Manifest `json:"manifest"`
	// Parcel is the sandbox's metadata. It is opaque to the store.
	Parcel []byte `json:"parcel,omitempty"`
	// Checksums are those that the sender knows. Releases before 0.4 neither send nor read them.
	Checksums Checksums `json:"checksums,omitempty"`
	// Digests are the SharedDigests of a checkpoint in the bucket, since 0.5.
	Digests map[string]string `json:"sha256,omitempty"`
}

// ParseHead parses and validates a header from another node. Errors: ErrInvalid, ErrUnsupported.
func ParseHead(raw []byte) (*Head, error) {
	var parts struct {
		Manifest  json.RawMessage   `json:"manifest"`
		Parcel    []byte            `json:"parcel"`
		Checksums Checksums         `json:"checksums"`
		Digests   map[string]string `json:"sha256"`
	}
	if err := json.Unmarshal(raw, &parts); err != nil {
		return nil, errdefs.Invalidf("parse the head of a checkpoint: %v", err)
	}
	if n := len(parts.Parcel); n > maxParcel {
		return nil, errdefs.Invalidf("checkpoint parcel of %d bytes: expected at most %d", n, maxParcel)
	}
	m, err := parseManifest(parts.Manifest)
	if err != nil {
		return nil, err
	}
	if n := len(m.Files); n > maxFiles {
		return nil, errdefs.Invalidf("checkpoint %s has %d files: expected at most %d", m.ID, n, maxFiles)
	}
	return &Head{Manifest: m, Parcel: parts.Parcel, Checksums: parts.Checksums, Digests: parts.Digests}, nil
}

// maxFiles is far more than any engine writes.
const maxFiles = 1024

// Names returns the names of the engine's files in transfer order.
func (m *Manifest) Names() []string { return slices.Sorted(maps.Keys(m.Files)) }

// SendFrom writes the frames of all files in order, starting at an offset in the named file. An empty name means the first file. See Send.
func (h *Held) SendFrom(ctx context.Context, w io.Writer, name string, from int64) error {
	for _, file := range h.Manifest.Names() {
		if file < name {
			continue
		}
		if file > name {
			from = 0
		}
		if err := h.Send(ctx, w, file, from); err != nil {
			return err
		}
	}
	return nil
}

// Send writes the frames of one file for Import.Receive, starting at an offset that Import.Next returned. It also reads the data before the
// offset, for the checksum. Errors: ErrNotFound, ErrDamaged, and ErrInvalid for a bad offset.
func (h *Held) Send(ctx context.Context, w io.Writer, name string, from int64) error {
	f, err := h.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if from < 0 || from > f.size || from%segmentBytes != 0 {
		return errdefs.Invalidf("file %s of checkpoint %s at offset %d: expected a multiple of %d up to %d", name, h.Manifest.ID, from, segmentBytes, f.size)
	}
	if err := sendFile(ctx, w, f, from); err != nil {
		return fmt.Errorf("send %s of checkpoint %s: %w", name, h.Manifest.ID, err)
	}
	return nil
}

// Parcel returns the sandbox metadata that was transferred with a checkpoint. It returns ErrNotFound if the checkpoint or its parcel is
// missing.
func (s *Store) Parcel(id string) ([]byte, error) {
	h, err := s.Hold(id)
	if err != nil {
		return nil, err
	}
	defer h.Release()
	raw, err := os.ReadFile(filepath.Join(s.path(id), parcelFile))
	if os.IsNotExist(err) {
		return nil, errdefs.NotFoundf("checkpoint %s has no parcel", id)
	}
	if err != nil {
		return nil, fmt.Errorf("read the parcel of checkpoint %s: %w", id, err)
	}
	return raw, nil
}
