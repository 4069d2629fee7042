package templates

import (
	"context"
	"errors"
	"io"
	"net/http"
	"path"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
)

// FetchUpload requests an upload from the other servers, by its stored name. Errors: ErrNotFound.
type FetchUpload func(ctx context.Context, name string) (io.ReadCloser, error)

// UploadHandler serves the complete uploads in a directory to the other servers. A request's path ends with the stored name.
func UploadHandler(dir string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if name := path.Base(r.URL.Path); validHash(name) {
			http.ServeFile(w, r, filepath.Join(dir, name))
		} else {
			http.NotFound(w, r)
		}
	})
}

// fetchMissing copies the uploads that an earlier leader has received for some steps. It leaves the error for a missing one to the caller.
func (up *Uploads) fetchMissing(ctx context.Context, steps []recipe.Step) error {
	if up.Fetch == nil {
		return nil
	}
	for _, hash := range filesOf(steps) {
		if f, err := up.GetUpload(ctx, hash); err != nil || f.Complete {
			continue
		}
		err := up.fetch(ctx, up.nameOf(ctx, hash))
		if err != nil && !errors.Is(err, errdefs.ErrNotFound) && !errors.Is(err, errdefs.ErrExhausted) { // that server may have stopped meanwhile
			err = up.fetch(ctx, up.nameOf(ctx, hash))
		}
		if errors.Is(err, errdefs.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (up *Uploads) fetch(ctx context.Context, name string) error {
	body, err := up.Fetch(ctx, name)
	if err != nil {
		return err
	}
	_, err = up.files.Put(up.owner(types.ScopeOf(ctx).Project()), name, -1, body)
	return errors.Join(err, body.Close())
}
