package guest

import (
	"bufio"
	"io"
	"log/slog"
	"net/http"

	"github.com/cloister-dev/cloister/internal/lib/tartree"
)

// treeRequest returns the directory that a request to /files/tree names, and the account that it acts as.
func (s *Server) treeRequest(r *http.Request) (string, *account, error) {
	set, query := s.settings.get(), r.URL.Query()
	a, err := s.httpUser(query.Get("username"))
	if err != nil {
		return "", nil, err
	}
	dir, err := resolvePath(set.anchor(query.Get("path")), a, set.workdir)
	if err != nil {
		return "", nil, httpErrorf(http.StatusBadRequest, "%v", err)
	}
	return dir, a, nil
}

// getTree responds with the contents of a directory as a tar stream. HEAD only shows that the agent has the route.
func (s *Server) getTree(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodHead {
		return
	}
	dir, _, err := s.treeRequest(r)
	if err != nil {
		writeError(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/x-tar")
	out := bufio.NewWriterSize(w, copyBuffer)
	if err := tartree.Write(r.Context(), out, dir, tartree.Options{}); err != nil {
		s.log.LogAttrs(r.Context(), slog.LevelWarn, "cannot send a directory", slog.Any("err", err))
		panic(http.ErrAbortHandler) // so that the client does not take the partial stream for a complete one
	}
	_ = out.Flush() // the client may have disconnected
}

// postTree extracts a tar stream into a directory, which it creates if necessary. Files that were complete before an error remain.
func (s *Server) postTree(w http.ResponseWriter, r *http.Request) {
	dir, a, err := s.treeRequest(r)
	if err == nil {
		err = (&copyRequest{dest: dir, dir: true, likeTar: true, uid: int(a.uid), gid: int(a.gid), mode: -1}).extract(r.Body)
	}
	if err != nil {
		rejectUpload(w, r, err)
		return
	}
	_, _ = io.CopyN(io.Discard, r.Body, maxDiscard) // padding after the archive
	w.WriteHeader(http.StatusNoContent)
}
