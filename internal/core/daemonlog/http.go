package daemonlog

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Path is where a member serves its log to servers.
const Path = "/daemon/log"

// Serve streams a log as the response. It returns an error that occurs before the first byte.
// A later error aborts the response, as does the end of a followed log, so that the client does not take it for complete.
func Serve(w http.ResponseWriter, r *http.Request, from Source, q Query) error {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	out := &flusher{w: w, cancel: cancel}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no") // for nginx
	err := from.Copy(ctx, q, out)
	if err != nil && !out.started {
		return err
	}
	if err != nil || q.Follow || ctx.Err() != nil {
		panic(http.ErrAbortHandler)
	}
	return nil
}

// flusher sends each write immediately, and cancels the source when the client is gone.
type flusher struct {
	w       http.ResponseWriter
	cancel  context.CancelFunc
	started bool
}

func (f *flusher) Write(p []byte) (int, error) {
	f.started = true
	n, err := f.w.Write(p)
	if err == nil {
		err = http.NewResponseController(f.w).Flush()
	}
	if err != nil {
		f.cancel()
	}
	return n, err
}

// Handler serves a log to Remote.
func Handler(from Source) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		lines, err := strconv.Atoi(r.URL.Query().Get("lines"))
		if err != nil || lines < 0 {
			http.Error(w, "lines must be 0 or a positive number", http.StatusBadRequest)
		} else if err := Serve(w, r, from, Query{Lines: lines, Follow: r.URL.Query().Get("follow") == "true"}); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
}

// Remote is the log of a member, read from its Handler.
type Remote struct {
	// Name is for messages, such as "node n1".
	Name    string
	Client  *http.Client
	BaseURL string
}

// Copy implements Source. Errors: ErrUnavailable.
func (m Remote) Copy(ctx context.Context, q Query, to io.Writer) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("%s%s?lines=%d&follow=%t", m.BaseURL, Path, q.Lines, q.Follow), nil)
	if err != nil {
		return err
	}
	resp, err := m.Client.Do(req)
	if err != nil {
		return errdefs.Unavailablef("%s is not connected to the server; `cloister logs --node NAME -i hosts.ini` reads the log over SSH", m.Name)
	}
	defer func() { _ = resp.Body.Close() }() // only read
	if resp.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(io.LimitReader(resp.Body, 1024)) // a partial reason is still useful
		return errdefs.Unavailablef("%s cannot read its log: %s", m.Name, strings.TrimSpace(string(reason)))
	}
	if _, err := io.Copy(to, resp.Body); err != nil && ctx.Err() == nil {
		return errdefs.Unavailablef("read the log of %s: %v", m.Name, err)
	}
	return nil
}
