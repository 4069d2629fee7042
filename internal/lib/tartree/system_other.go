//go:build !unix

package tartree

import (
	"io/fs"
	"time"
)

func inodeOf(fs.FileInfo) (inode, bool) { return inode{}, false }

// SetLinkTime does nothing on this system.
func SetLinkTime(string, time.Time) {}
