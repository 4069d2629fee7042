package types

import (
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// VolumeID identifies a volume. IDs are never reused.
type VolumeID string

const volumePrefix = "vol_"

const volumeIDForm pattern = `^` + volumePrefix + `[a-z0-9]{20}$`

// NewVolumeID returns a new volume ID.
func NewVolumeID() VolumeID { return VolumeID(volumePrefix + randomText(20)) }

// Valid reports whether id is well-formed. A valid ID is safe as a file name.
func (id VolumeID) Valid() bool { return volumeIDForm.MatchString(string(id)) }

// Volume is persistent storage that outlives the sandboxes that mount it.
type Volume struct {
	ID VolumeID `json:"id"`
	// Name is unique within the project.
	Name    string  `json:"name"`
	Project Project `json:"project"`
	// Class is the name of its storage class.
	Class string `json:"class"`
	// Driver, Parameters and Keep are copied from the class when the volume is created. An empty Driver means StorageLocal.
	Driver     StorageDriver     `json:"driver,omitempty"`
	Parameters map[string]string `json:"parameters,omitempty"`
	Keep       bool              `json:"keep,omitempty"`
	// Node is the node that stores its files or, for network storage, last attached it.
	Node NodeID `json:"node,omitempty"`
	// SizeBytes is the size limit. 0 means that only the underlying disk limits it.
	SizeBytes int64 `json:"size_bytes,omitempty"`
	// Shared allows any number of concurrent writers. Otherwise the volume has one writer or any number of readers.
	Shared bool `json:"shared,omitempty"`
	// Snapshot means that it is a read-only, point-in-time copy of another volume.
	Snapshot  bool      `json:"snapshot,omitempty"`
	CreatedAt time.Time `json:"created_at"`
	// CreatedBy is the ID of the key that created it; empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
	// TokenEpoch counts the rotations of its tokens. Only tokens of the current epoch are valid.
	TokenEpoch int64 `json:"token_epoch,omitempty"`
	// Removing means that its files are being deleted or have been deleted. No other operation is allowed.
	Removing bool `json:"removing,omitempty"`
	// Generation increases each time another node takes over the volume. Operations with a lower generation are stale.
	Generation int64 `json:"generation,omitempty"`
	// CopiedAt is the time of the latest backup that survives the loss of the node. CopyError is why there is no newer one.
	CopiedAt  time.Time `json:"copied_at,omitzero"`
	CopyError string    `json:"copy_error,omitempty"`
}

// NodeLocal reports whether its files are stored on one node's local disk.
func (v *Volume) NodeLocal() bool {
	return v.Driver == "" || v.Driver == StorageLocal || v.Driver == StorageBucket
}

// Recoverable reports whether another node can restore it from a backup if its node is lost.
func (v *Volume) Recoverable() bool { return v.Driver == StorageBucket && !v.CopiedAt.IsZero() }

// MultiNode reports whether sandboxes on different nodes can use it concurrently. A host directory can, on the nodes that have it.
func (v *Volume) MultiNode() bool {
	return v.Driver == StorageHost || v.Shared && v.OnSharedStorage() && !v.InDiskImage()
}

// InDiskImage reports whether its files are in a disk image that one node at a time attaches. That enforces a size limit on shared file systems
// without quotas.
func (v *Volume) InDiskImage() bool {
	return v.SizeBytes > 0 && v.OnSharedStorage() && v.Driver != StorageCeph
}

// HasLocks reports whether file locks are visible to all nodes that use the volume.
func (v *Volume) HasLocks() bool {
	return v.Driver != StorageNFS || !slices.Contains(strings.Split(v.Parameters["options"], ","), "nolock")
}

// CheckLocks rejects a new volume that would corrupt data for lack of locks. Errors: ErrInvalid.
func (v *Volume) CheckLocks() error {
	if v.HasLocks() || !v.Shared && v.SizeBytes == 0 {
		return nil
	}
	return errdefs.Invalidf("storage class %s has the NFS option nolock, and volumes that are shared or have a size need locks between nodes: use a class without it", v.Class)
}

// InDiskSuffix is appended to the driver name that nodes receive for such a volume. Older nodes, which would not lock the image, reject it
// as an unknown driver.
const InDiskSuffix = "+disk"

// OnSharedStorage reports whether its files are in a file system that all nodes can access concurrently.
func (v *Volume) OnSharedStorage() bool {
	return v.Driver == StoragePath || v.Driver == StorageNFS || v.Driver == StorageGluster || v.Driver == StorageCeph && v.Parameters["pool"] == ""
}

const volumeNameForm pattern = `^[A-Za-z0-9_][A-Za-z0-9_-]{0,127}$`

// CheckVolumeName validates the name of a volume. Errors: ErrInvalid.
func CheckVolumeName(name string) error {
	if !volumeNameForm.MatchString(name) {
		return errdefs.Invalidf("volume name %.140q: expected 1 to 128 letters, digits, '-' and '_', not starting with '-', as in training-data", name)
	}
	if VolumeID(name).Valid() {
		return errdefs.Invalidf("volume name %q: it has the form of a volume ID; choose another name", name)
	}
	return nil
}

// VolumeExistsError is the ErrConflict for a volume name that is taken.
type VolumeExistsError struct{ Name string }

func (e *VolumeExistsError) Error() string {
	return "volume " + e.Name + " exists already: volume names are unique within a project"
}

// Unwrap returns the error's kind.
func (*VolumeExistsError) Unwrap() error { return errdefs.ErrConflict }

// minVolumeBytes is the smallest useful size of a file system.
const minVolumeBytes = 16 << 20

// CheckVolumeSize rejects sizes below the minimum, with a hint if the unit seems to be missing. Errors: ErrInvalid.
func CheckVolumeSize(size int64) error {
	switch {
	case size < 1<<20:
		return errdefs.Invalidf("size of %s: expected a number with its unit, as in 512MiB", FormatBytes(size))
	case size < minVolumeBytes:
		return errdefs.Invalidf("size of %s: expected at least %s", FormatBytes(size), FormatBytes(minVolumeBytes))
	}
	return nil
}

// VolumeMount is a volume mounted in a sandbox.
type VolumeMount struct {
	Volume VolumeID `json:"volume"`
	Name   string   `json:"name"`
	// Path is the mount point in the sandbox.
	Path     string `json:"path"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// SubPath is the mounted directory, relative to the top of the volume. It is empty for the whole volume.
	SubPath string `json:"sub_path,omitempty"`
	// Shared is copied from the volume.
	Shared bool `json:"shared,omitempty"`
}

// maxMountPath is in bytes.
const maxMountPath = 1024

// MountPath validates a mount point and returns it as a clean path. Errors: ErrInvalid.
func MountPath(text string) (string, error) {
	if !path.IsAbs(text) || len(text) > maxMountPath || strings.ContainsRune(text, 0) {
		return "", errdefs.Invalidf("path %.80q: expected an absolute path of at most %d bytes, as in /data", text, maxMountPath)
	}
	plain := path.Clean(text)
	top, below, _ := strings.Cut(plain[1:], "/")
	kernels := slices.Contains([]string{"dev", "proc", "sys"}, top)
	needed := slices.Contains([]string{"", "bin", "etc", "lib", "lib64", "run", "sbin", "usr"}, top) && below == ""
	if kernels || needed || slices.Contains([]string{"/usr/bin", "/usr/lib", "/usr/local", "/usr/local/bin", "/usr/sbin"}, plain) {
		return "", errdefs.Invalidf("path %q: a volume would hide files that the sandbox needs; choose another path, as in /data", plain)
	}
	return plain, nil
}

// WithinPath reports whether p equals of or is below it. Both paths must be clean.
func WithinPath(p, of string) bool { return p == of || strings.HasPrefix(p, of+"/") }
