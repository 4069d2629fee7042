package builder

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

// A cache mount is stored as a layer in the step cache, whose limits apply to it. It is in the sandbox only during a step, so no template
// contains it. Concurrent steps each get a copy, and the last one to finish replaces the stored cache.

func hashOf(parts ...string) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", parts)))
}

// cacheDir returns the directory of a cache in the sandbox.
func cacheDir(id string) string { return recipe.MountDir + "/cache-" + hashOf(id) }

// mountKey returns the key of a cache. Projects do not share caches.
func (o *buildSpec) mountKey(id string) string { return hashOf("cache mount", o.cache, id) }

func (o *buildSpec) mountsCaches() bool {
	return slices.ContainsFunc(o.steps, func(s recipe.Step) bool {
		if s.Type != recipe.RunMount {
			return false
		}
		mounts, _ := s.Mounts() // the step is valid
		return slices.ContainsFunc(mounts, func(m recipe.Mount) bool { return m.Type == recipe.MountCache })
	})
}

// restoreCaches copies stored caches into the sandbox. A forced build starts with empty ones.
func (r *run) restoreCaches(ctx context.Context, ids []string, step string) error {
	for _, id := range ids {
		layer, _ := r.images.StepLayer(r.spec.mountKey(id))
		if layer == "" || r.spec.force && !slices.Contains(r.spec.savedCaches, id) {
			continue
		}
		q := url.Values{"user": {"root"}, "src": {copyRoot}, "dest": {cacheDir(id)}, "keep_owners": {"true"}}
		err := r.images.InspectLayers(ctx, []string{layer}, func(t *tree.Tree) error {
			return r.agent.copyStream(ctx, q, func(w io.Writer) error { return t.WriteSelection(ctx, w, copyRoot, t.Glob(cacheDir(id))) })
		})
		if err == nil {
			continue
		}
		r.bd.output("warn", step, fmt.Sprintf("cache %.200q starts empty: %v", id, err))
		if err := r.removeCache(ctx, id, step); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) removeCache(ctx context.Context, id, step string) error {
	return r.asRoot(ctx, recipe.UseSystemPath+"rm -rf "+cacheDir(id), types.GuestSettings{WorkDir: "/"}, step)
}

// saveCaches moves caches from the sandbox to the store.
func (r *run) saveCaches(ctx context.Context, ids []string, step string) error {
	if len(ids) == 0 {
		return nil
	}
	return r.readChanges(ctx, func(changes *os.File) error {
		for _, id := range ids {
			if err := r.saveCache(ctx, id, changes); err != nil {
				r.bd.output("warn", step, fmt.Sprintf("cache %.200q was not saved: %v", id, err))
			}
			if err := r.removeCache(ctx, id, step); err != nil {
				return err
			}
		}
		return nil
	})
}

func (r *run) saveCache(ctx context.Context, id string, changes *os.File) error {
	if _, err := changes.Seek(0, io.SeekStart); err != nil {
		return err
	}
	selected, w := io.Pipe()
	written, prefix := make(chan struct{}), cacheDir(id)+"/"
	go func() {
		defer close(written)
		w.CloseWithError(rewrite(w, changes, func(h *tar.Header) bool {
			return copyable(h) && strings.HasPrefix(path.Clean("/"+h.Name), prefix)
		}))
	}()
	recorder := r.images.NewRecorder()
	layer, err := recorder.Add(ctx, selected)
	err = errors.Join(err, selected.Close(), recorder.Close())
	<-written
	if err != nil {
		return err
	}
	r.spec.savedCaches = append(r.spec.savedCaches, id)
	return r.images.PutStep(r.spec.mountKey(id), layer.Digest)
}

// setTimes copies an upload, and applies date to the times of its files.
func setTimes(w io.Writer, upload io.Reader, date func(time.Time) time.Time) error {
	plain, err := recipe.Decompress(upload)
	if err != nil {
		return err
	}
	return errors.Join(rewrite(w, plain, func(h *tar.Header) bool { h.ModTime = date(h.ModTime); return true }), plain.Close())
}

// rewrite copies the entries of an archive that edit accepts.
func rewrite(w io.Writer, archive io.Reader, edit func(*tar.Header) bool) error {
	for in, out := tar.NewReader(archive), tar.NewWriter(w); ; {
		h, err := in.Next()
		switch {
		case errors.Is(err, io.EOF):
			return out.Close()
		case err != nil:
			return err
		case !edit(h):
			continue
		case h.Typeflag == tar.TypeGNUSparse:
			h.Typeflag = tar.TypeReg
		}
		h.Format = tar.FormatPAX // retains fractions of a second
		if err := out.WriteHeader(h); err != nil {
			return err
		}
		if _, err := io.CopyN(out, in, h.Size); err != nil {
			return err
		}
	}
}
