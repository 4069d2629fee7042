package builder

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"path"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

// copyRoot is the top directory of the archives that the node generates.
const copyRoot = "files"

// copyFiles sends the files of a step to the guest agent. q describes their destination.
func (r *run) copyFiles(ctx context.Context, s recipe.Step, q url.Values) error {
	if s.Type != recipe.Copy {
		q.Set("keep_owners", "true")
	}
	if s.Type == recipe.CopyFrom {
		return r.inspectStage(ctx, s.Origin(), func(t *tree.Tree) error {
			paths := t.Glob(s.Args[0])
			if len(paths) == 0 {
				return errdefs.Invalidf("stage %.200s has no such file", s.Origin())
			}
			q.Set("src", copyRoot)
			if n := t.Lookup(paths[0]); len(paths) == 1 && (n == nil || !n.IsDir()) { // the destination may be its new name
				q.Set("src", path.Join(copyRoot, path.Base(paths[0])))
			}
			return r.agent.copyStream(ctx, q, func(w io.Writer) error { return t.WriteSelection(ctx, w, copyRoot, paths) })
		})
	}
	upload, err := r.files.open(s.FilesHash)
	if err != nil {
		return err
	}
	defer func() { _ = upload.Close() }() // it was only read
	now := time.Now()
	if s.Type == recipe.Copy && r.spec.mountsCaches() { // make and cargo would take the results in a cache for newer than changed sources
		return r.agent.copyStream(ctx, q, func(w io.Writer) error { return setTimes(w, upload, func(time.Time) time.Time { return now }) })
	}
	if s.Type == recipe.Copy && !r.spec.sdk {
		return r.agent.copyStream(ctx, q, func(w io.Writer) error { return setTimes(w, upload, recipe.CopyTime(s.FilesHash)) })
	}
	if s.Type == recipe.Copy {
		return r.agent.copyIn(ctx, q, upload)
	}
	q.Set("src", copyRoot)
	return r.agent.copyStream(ctx, q, func(w io.Writer) error {
		out := tar.NewWriter(w)
		if err := flatten(out, upload, s.Archives(), recipe.CopyTime(s.FilesHash)); err != nil {
			return err
		}
		return out.Close()
	})
}

// copyStream unpacks the archive that write generates.
func (g *guestAgent) copyStream(ctx context.Context, q url.Values, write func(io.Writer) error) error {
	body, w := io.Pipe()
	written := make(chan error, 1)
	go func() {
		buffered := bufio.NewWriterSize(w, 256<<10)
		err := errors.Join(write(buffered), buffered.Flush())
		w.CloseWithError(err)
		written <- err
	}()
	_, err := g.post(ctx, "/copy?"+q.Encode(), body, -1)
	_ = body.Close() // stops the writer
	if failed := <-written; failed != nil && !errors.Is(failed, io.ErrClosedPipe) {
		return errdefs.Invalidf("%v", failed)
	}
	return err
}

// flatten copies the entries of an archive to below copyRoot, and replaces those named in nested with their own entries. It
// applies date to the times of the outer entries.
func flatten(out *tar.Writer, archive io.Reader, nested []string, date func(time.Time) time.Time) error {
	plain, err := recipe.Decompress(archive)
	if err != nil {
		return err
	}
	defer func() { _ = plain.Close() }() // it was only read
	for in := tar.NewReader(io.LimitReader(plain, maxUnpacked)); ; {
		h, err := in.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case slices.Contains(nested, h.Name):
			err = flatten(out, in, nil, time.Time.UTC)
		case copyable(h):
			h.ModTime = date(h.ModTime)
			err = copyEntry(out, h, in)
		}
		if err != nil {
			return fmt.Errorf("%.200q: %w", h.Name, err)
		}
	}
}

// copyable reports whether the guest agent can create an entry.
func copyable(h *tar.Header) bool {
	return slices.Contains([]byte{tar.TypeReg, tar.TypeGNUSparse, tar.TypeDir, tar.TypeSymlink, tar.TypeLink}, h.Typeflag)
}

func copyEntry(out *tar.Writer, h *tar.Header, content io.Reader) error {
	entry := tar.Header{
		Typeflag: h.Typeflag, Name: path.Join(copyRoot, path.Clean("/"+h.Name)), Linkname: h.Linkname, Size: h.Size, Mode: h.Mode,
		Uid: h.Uid, Gid: h.Gid, ModTime: h.ModTime, PAXRecords: tree.PAXRecords(tree.XattrsOf(h.PAXRecords)), Format: tar.FormatPAX,
	}
	switch h.Typeflag {
	case tar.TypeLink:
		entry.Linkname = path.Join(copyRoot, path.Clean("/"+h.Linkname))
	case tar.TypeGNUSparse:
		entry.Typeflag = tar.TypeReg
	}
	if err := out.WriteHeader(&entry); err != nil {
		return err
	}
	_, err := io.Copy(out, content)
	return err
}
