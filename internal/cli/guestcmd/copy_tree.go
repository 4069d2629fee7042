package guestcmd

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// maxDepth is the depth of one directory listing. Deeper directories are listed separately.
const maxDepth = 64

const olderAgentFiles = "a guest agent from before 0.7 copies no links or special files; use tar, or run `cloister template update-agent`"

// olderAgent returns the guest if its agent cannot stream a directory, which is then copied file by file. A guest retains the agent of its
// template or checkpoint.
func (c *Copier) olderAgent(ctx context.Context) *clientconn.Guest {
	if g, ok := c.Guest.(*clientconn.Guest); ok && !g.HasTrees(ctx) {
		return g
	}
	return nil
}

// sendFiles uploads the directory local as remote. An existing directory is left unchanged.
func (c *Copier) sendFiles(ctx context.Context, g *clientconn.Guest, local, remote string) error {
	return fs.WalkDir(os.DirFS(local), ".", func(rel string, d fs.DirEntry, err error) error {
		target := path.Join(remote, rel)
		switch {
		case err != nil:
			return err
		case d.Type().IsRegular():
			return c.copyFileIn(ctx, filepath.Join(local, rel), target)
		case !d.IsDir():
			c.skipped = append(c.skipped, rel)
		case !g.IsDir(ctx, target):
			info, err := d.Info()
			if err != nil {
				return err
			}
			return g.MakeDir(ctx, target, info.Mode().Perm())
		}
		return nil
	})
}

// receiveFiles downloads the contents of the subdirectory below of remote.
func (c *Copier) receiveFiles(ctx context.Context, g *clientconn.Guest, d *download, remote, below string) error {
	top, entries, err := g.List(ctx, path.Join(remote, filepath.ToSlash(below)), maxDepth)
	if err != nil {
		return err
	}
	for _, e := range entries {
		rel, err := filepath.Rel(top, e.GetPath())
		if err != nil || !filepath.IsLocal(rel) || rel == "." {
			return fmt.Errorf("the remote side listed %q, which is outside %q", e.GetPath(), top)
		}
		name := filepath.Join(below, rel)
		switch {
		case e.GetIsSymlink() || !isDir(e) && e.GetType() != filesystem.FileType_FILE_TYPE_FILE:
			c.skipped = append(c.skipped, name)
		case !isDir(e):
			err = replaceFile(d.root, name, c.attributesOf(e), c.download(ctx, e.GetPath()))
		default:
			if err = d.makeDir(name, c.attributesOf(e)); err == nil && strings.Count(filepath.ToSlash(rel), "/") == maxDepth-1 {
				err = c.receiveFiles(ctx, g, d, remote, name)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
