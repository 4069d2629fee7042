package filetree

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// maxPath limits the path of a file, in bytes.
const maxPath = 64 << 10

// Visit is called for each file. The file is in dir under the base name of its path.
type Visit func(ctx context.Context, dir *os.Root, info fs.FileInfo, path string) error

// Walk visits everything under a directory in name order, each directory before its contents. It never reads outside the directory, even if
// a writer swaps in symlinks concurrently. It skips files that are deleted during the walk.
func Walk(ctx context.Context, root *os.Root, visit Visit) error { return walk(ctx, root, "", visit) }

func walk(ctx context.Context, root *os.Root, at string, visit Visit) error {
	if len(at) > maxPath {
		return errdefs.Invalidf("directories are nested too deeply: %.200s...", at)
	}
	d, err := root.Open(".")
	if err != nil {
		return err
	}
	names, err := d.Readdirnames(-1)
	if err := errors.Join(err, d.Close()); err != nil {
		return err
	}
	slices.Sort(names)
	for _, name := range names {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		info, err := root.Lstat(name)
		if err == nil {
			err = visit(ctx, root, info, at+name)
		}
		if err != nil { // only here, or each level of a deep tree would repeat the path
			err = fmt.Errorf("read %.200q: %w", at+name, err)
		} else if info.IsDir() {
			err = below(ctx, root, name, at, visit)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func below(ctx context.Context, root *os.Root, name, at string, visit Visit) error {
	next, err := root.OpenRoot(name)
	if err != nil {
		return err
	}
	defer func() { _ = next.Close() }() // read-only
	return walk(ctx, next, at+name+"/", visit)
}
