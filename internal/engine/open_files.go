package engine

import (
	"crypto/sha256"
	"fmt"
)

// Reopener is an Engine that opens a guest's files in shared mounts again when it restores the guest. If one is gone, it uses Mount.Retained.
type Reopener interface {
	// OpenFiles returns what the guest of a checkpoint has open in a mount.
	OpenFiles(checkpoint string, m Mount) ([]OpenFile, error)
}

// OpenFile is a file or a directory that a saved guest uses.
type OpenFile struct {
	// Path is relative to Mount.Dir.
	Path string `json:"path"`
	Dir  bool   `json:"dir,omitempty"`
	// Inode and Born, in Unix nanoseconds, identify a file. Born is 0 if the file system does not record it.
	Inode uint64 `json:"inode,omitempty"`
	Born  int64  `json:"born,omitempty"`
}

// Key returns the name of the file's retained copy.
func (f OpenFile) Key() string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%t %d %d %s", f.Dir, f.Inode, f.Born, f.Path)))
}
