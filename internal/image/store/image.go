package store

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"time"
)

// Image is a root file system in the cache. All builds that produce the same files share it, so it has no source metadata.
type Image struct {
	// Digest of the EROFS file, "sha256:" and 64 hex digits.
	Digest string `json:"digest"`
	Bytes  int64  `json:"bytes"`
	// Chunked means that Digest is that of the file's chunk list.
	Chunked bool `json:"chunked,omitempty"`
	// GuestDigest is the digest of the guest agent in the image; empty if there is none.
	GuestDigest string    `json:"guest_digest,omitempty"`
	CreatedAt   time.Time `json:"created_at"`
	// Base and Layers, lowest first, are the inputs of a composed image. Both are empty for an image built from a source.
	Base   string   `json:"base,omitempty"`
	Layers []string `json:"layers,omitempty"`
	// Project is the name of the project that built Layers. It is empty for an intermediate image, and in records from before 0.4.
	Project string `json:"project,omitempty"`
	// Root is the image at the bottom of a chain of composed images. It is empty if that is Base, and in records from before 0.3.
	Root string `json:"root,omitempty"`
	// SourceLayers are the lowest layers of the container image that this image, or its root, was built from.
	SourceLayers []string `json:"source_layers,omitempty"`
	// Pulled are the lowest registry layers of this image, or of its root.
	Pulled []LayerInfo `json:"pulled,omitempty"`
	// Stacked are the lowest layers of the build steps on top of the root, including those of base images.
	Stacked []LayerInfo `json:"stacked,omitempty"`
	// LargeIDs are the lowest user and group IDs from types.ContainerIDs on that own a file. It is empty in records from before 0.5.
	LargeIDs []uint32 `json:"large_ids,omitempty"`
	// Added is the disk space in bytes that the build needed beyond what it shared. It is 0 in records from before 0.5.
	Added int64 `json:"added,omitempty"`
	// Owners are the names of the projects that have built the image. It is empty for an intermediate image, and before 0.5.
	Owners []string `json:"owners,omitempty"`
	// Damaged means that the local file was found not to match the digest.
	Damaged bool `json:"-"`
	// ReplacedAt is when this process last replaced a damaged file, or zero. Whoever opened the file earlier still reads the damage.
	ReplacedAt time.Time `json:"-"`
	// Fetched means that the image was imported from another store. Its Layers exist here only if they were also built here.
	Fetched bool `json:"fetched,omitempty"`
}

// LayerInfo identifies a layer that an image was built from.
type LayerInfo struct {
	// Digest is that of the blob. Bytes is the unpacked size.
	Digest string `json:"digest"`
	Bytes  int64  `json:"bytes"`
}

// IsDigest reports whether a text is "sha256:" and 64 lower-case hex digits.
func IsDigest(text string) bool {
	hexed, ok := strings.CutPrefix(text, "sha256:")
	return ok && isHexDigest(hexed)
}

func isHexDigest(s string) bool {
	raw, err := hex.DecodeString(s)
	return err == nil && len(raw) == sha256.Size && s == strings.ToLower(s)
}
