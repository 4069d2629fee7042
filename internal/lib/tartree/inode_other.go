//go:build !unix

package tartree

import "io/fs"

func inodeOf(fs.FileInfo) (inode, bool) { return inode{}, false }
