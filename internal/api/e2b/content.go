package e2b

import (
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/api/exchange"
	"github.com/cloister-dev/cloister/internal/sandbox"
	"github.com/cloister-dev/cloister/internal/storage"
)

// contentRoutes are the operations on the files of volumes. Package api checks the volume token before it calls them.
func (s *server) contentRoutes() []exchange.Route {
	parts := map[string]string{"GET dir": "dir", "POST dir": "dir", "GET file": "file", "PUT file": "file", "GET tree": "tree", "PUT tree": "tree", "GET path": "path", "PATCH path": "path", "DELETE path": "path"}
	out := make([]exchange.Route, 0, len(parts))
	for _, op := range slices.Sorted(maps.Keys(parts)) {
		method, _, _ := strings.Cut(op, " ")
		out = append(out, exchange.Route{Method: method, Path: "/volumecontent/{id}/" + parts[op], Handle: s.content(parts[op])})
	}
	return out
}

// passed are the headers of a node's answer that clients get.
var passed = []string{"Content-Type", "Content-Length", "Content-Range", "Accept-Ranges", "Last-Modified"} //nolint:gochecknoglobals // a list, never written

func (s *server) content(part string) exchange.Handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		id := sandbox.VolumeID(r.PathValue("id"))
		query, err := exchange.Query(r)
		if err != nil {
			return err
		}
		query.Del("exact") // with which nodes give each other attributes that are not for people to set
		exchange.About(r, query.Get("path"))
		resp, err := s.Storage.Files(sandbox.InCluster(r.Context()), id, &storage.FileRequest{
			Method: r.Method, Part: part, Query: query, Range: r.Header.Get("Range"), Body: exchange.SlowBody(w, r), Length: r.ContentLength,
		})
		if errors.Is(err, storage.ErrNoSpace) {
			exchange.FailWith(w, http.StatusInsufficientStorage, err.Error())
			return nil
		}
		if err != nil {
			return err
		}
		defer func() { _ = resp.Body.Close() }() // read below
		for _, name := range passed {
			if v := resp.Header.Get(name); v != "" {
				w.Header().Set(name, v)
			}
		}
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.WriteHeader(resp.StatusCode)
		if _, err := io.Copy(w, resp.Body); err != nil {
			panic(http.ErrAbortHandler) // so that the client does not take a part for the whole
		}
		return nil
	}
}
