package types

import (
	"path"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// StorageHost is the driver of a volume that is an existing directory of the hosts. No storage class has it.
const StorageHost StorageDriver = "host"

// HostDir is a directory of the hosts that an administrator has offered as a volume.
type HostDir struct {
	Path string
	// Node is the only node that has the directory. If it is empty, the directory has the same files on all nodes that have it.
	Node     NodeID
	ReadOnly bool
	// Owner is the UID:GID that the files have in sandboxes.
	Owner string
	// FileSystem is the type and mount point that its file system had when it was offered. An unmounted one would look like an empty directory.
	FileSystem string
}

// Parameters encodes the directory as a volume's parameters. None is called dir, because earlier versions delete below that in a purge.
func (h HostDir) Parameters() map[string]string {
	return map[string]string{"host_path": h.Path, "node": string(h.Node), "read_only": strconv.FormatBool(h.ReadOnly), "owner": h.Owner, "file_system": h.FileSystem}
}

// HostDirOf is the inverse of Parameters.
func HostDirOf(p map[string]string) HostDir {
	return HostDir{Path: p["host_path"], Node: NodeID(p["node"]), ReadOnly: p["read_only"] == "true", Owner: p["owner"], FileSystem: p["file_system"]}
}

// HostDir returns the volume's host directory, or the zero value for any other volume.
func (v *Volume) HostDir() HostDir {
	if v.Driver != StorageHost {
		return HostDir{}
	}
	return HostDirOf(v.Parameters)
}

// Check validates the path and the owner. Errors: ErrInvalid.
func (h HostDir) Check() error {
	if !path.IsAbs(h.Path) || path.Clean(h.Path) != h.Path || len(h.Path) > maxMountPath || strings.ContainsRune(h.Path, 0) {
		return errdefs.Invalidf("host path %.80q: expected an absolute path of at most %d bytes without dot segments, as in /srv/datasets", h.Path, maxMountPath)
	}
	if h.Owner == "" { // each sandbox's default user
		return nil
	}
	_, _, err := ParseOwner(h.Owner)
	return err
}

// ParseOwner parses the UID:GID of a user in a sandbox. Errors: ErrInvalid.
func ParseOwner(text string) (uid, gid uint32, err error) {
	user, group, _ := strings.Cut(text, ":")
	u, userErr := strconv.ParseUint(user, 10, 16)
	g, groupErr := strconv.ParseUint(group, 10, 16)
	if userErr != nil || groupErr != nil {
		return 0, 0, errdefs.Invalidf("owner %.40q: expected UID:GID with numbers from 0 to 65535, as in 1000:1000", text)
	}
	return uint32(u), uint32(g), nil
}
