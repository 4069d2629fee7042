package guestio

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// Entry is a directory entry.
type Entry struct {
	Name string
	// Kind is "file", "directory" or "link".
	Kind       string
	Size       int64
	ModifiedAt time.Time
	// Target is the target of a symlink.
	Target string
}

// List returns the absolute path of a directory and its entries, sorted by name. Errors: ErrNotFound, ErrInvalid if it is not a directory.
func (g *Guest) List(ctx context.Context, dir string) (string, []Entry, error) {
	at, err := g.files.Stat(ctx, &filesystem.StatRequest{Path: dir})
	if err != nil {
		return "", nil, g.wrapError(err)
	}
	found, err := g.files.ListDir(ctx, &filesystem.ListDirRequest{Path: at.GetEntry().GetPath(), Depth: 1})
	if err != nil {
		return "", nil, g.wrapError(err)
	}
	out := make([]Entry, 0, len(found.GetEntries()))
	for _, e := range found.GetEntries() {
		out = append(out, entryOf(e))
	}
	slices.SortFunc(out, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	return at.GetEntry().GetPath(), out, nil
}

// Stat describes a file or directory. Errors: ErrNotFound.
func (g *Guest) Stat(ctx context.Context, file string) (Entry, error) {
	at, err := g.files.Stat(ctx, &filesystem.StatRequest{Path: file})
	if err != nil {
		return Entry{}, g.wrapError(err)
	}
	return entryOf(at.GetEntry()), nil
}

func entryOf(e *filesystem.EntryInfo) Entry {
	kind := "file"
	switch {
	case e.GetIsSymlink() || e.GetType() == filesystem.FileType_FILE_TYPE_SYMLINK:
		kind = "link"
	case e.GetType() == filesystem.FileType_FILE_TYPE_DIRECTORY:
		kind = "directory"
	}
	return Entry{Name: e.GetName(), Kind: kind, Size: e.GetSize(), ModifiedAt: e.GetModifiedTime().AsTime(), Target: e.GetSymlinkTarget()}
}

// Read requests a file, and forwards the range and conditional headers in want. The caller must close the response body.
// Errors: ErrNotFound, ErrInvalid for a directory.
func (g *Guest) Read(ctx context.Context, file string, want http.Header) (*http.Response, error) {
	r, err := g.fileRequest(ctx, http.MethodGet, file, http.NoBody)
	if err != nil {
		return nil, err
	}
	r.Header.Set("Accept-Encoding", "identity") // compression would cost the sandbox more than it saves
	for _, name := range []string{"Range", "If-Range", "If-Modified-Since"} {
		if v := want.Get(name); v != "" {
			r.Header.Set(name, v)
		}
	}
	return g.send(r)
}

// Write creates or replaces a file, and creates its parent directories. length is -1 if it is unknown.
func (g *Guest) Write(ctx context.Context, file string, content io.Reader, length int64) error {
	if length == 0 {
		content = http.NoBody // otherwise net/http treats the length as unknown
	}
	r, err := g.fileRequest(ctx, http.MethodPost, file, content)
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/octet-stream")
	r.ContentLength = length
	resp, err := g.send(r)
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// MakeDir creates a directory and its parents. Errors: ErrConflict if it exists.
func (g *Guest) MakeDir(ctx context.Context, dir string) error {
	if _, err := g.files.MakeDir(ctx, &filesystem.MakeDirRequest{Path: dir}); err != nil {
		return g.wrapError(err)
	}
	return nil
}

// Move renames a file or directory, and creates the parents of the destination. Errors: ErrNotFound, ErrConflict if the destination exists.
func (g *Guest) Move(ctx context.Context, from, to string) error {
	if err := checkRemovable(from); err != nil {
		return err
	}
	if _, err := g.files.Stat(ctx, &filesystem.StatRequest{Path: to}); err == nil {
		return &agentError{kind: errdefs.ErrConflict, text: fmt.Sprintf("%q already exists", to)}
	}
	if _, err := g.files.Move(ctx, &filesystem.MoveRequest{Source: from, Destination: to}); err != nil {
		return g.wrapError(err)
	}
	return nil
}

// Remove deletes a file, or a directory recursively. Errors: ErrNotFound, ErrInvalid for the root.
func (g *Guest) Remove(ctx context.Context, file string) error {
	if err := checkRemovable(file); err != nil {
		return err
	}
	found, err := g.files.Stat(ctx, &filesystem.StatRequest{Path: file})
	if err != nil {
		return g.wrapError(err)
	}
	if err := checkRemovable(found.GetEntry().GetPath()); err != nil {
		return err
	}
	if _, err := g.files.Remove(ctx, &filesystem.RemoveRequest{Path: file}); err != nil {
		return g.wrapError(err)
	}
	return nil
}

// checkRemovable rejects the root, and the empty path, which means the home directory.
func checkRemovable(file string) error {
	if file == "" || path.Clean("/"+file) == "/" {
		return errdefs.Invalidf("path %q: must be a file or a directory below the root", file)
	}
	return nil
}

func (g *Guest) fileRequest(ctx context.Context, method, file string, body io.Reader) (*http.Request, error) {
	if file == "" {
		return nil, errdefs.Invalidf("path is missing: expected the path of a file")
	}
	r, err := http.NewRequestWithContext(ctx, method, agentURL+"/files?path="+url.QueryEscape(file), body)
	if err != nil {
		return nil, fmt.Errorf("create file request: %w", err)
	}
	return r, nil
}

// maxErrorBody limits how much of an agent's error response is read, in bytes.
const maxErrorBody = 4 << 10

// send sends a file request, and converts an error response to an error.
func (g *Guest) send(r *http.Request) (*http.Response, error) {
	resp, err := g.http.Do(r)
	if err != nil {
		return nil, g.wrapError(err)
	}
	if resp.StatusCode < http.StatusBadRequest || resp.StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return resp, nil
	}
	defer func() { _ = resp.Body.Close() }() // only read
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxErrorBody))
	if err != nil {
		return nil, g.wrapError(err)
	}
	var failure struct{ Message string }
	if json.Unmarshal(text, &failure) != nil || failure.Message == "" {
		failure.Message = "the sandbox responded with " + resp.Status
	}
	kinds := map[int]error{
		http.StatusNotFound: errdefs.ErrNotFound, http.StatusForbidden: errdefs.ErrDenied, http.StatusBadRequest: errdefs.ErrInvalid, http.StatusInsufficientStorage: errdefs.ErrExhausted,
	}
	if kind := kinds[resp.StatusCode]; kind != nil {
		return nil, &agentError{kind: kind, text: failure.Message}
	}
	return nil, &agentError{kind: errdefs.ErrConflict, text: failure.Message}
}
