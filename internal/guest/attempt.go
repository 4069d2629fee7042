package guest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// maxCallID limits the length of a call's ID.
const maxCallID = 64

// attempt is one request of a call that can be continued. See package resume.
type attempt struct {
	id string
	// continues means that the caller has received a response, so that its offset is its position in the call's stream.
	continues bool
	// marks is the response body.
	marks io.Writer
}

type attemptKey struct{}

// attemptOf returns nil for a call that ends with its connection.
func attemptOf(ctx context.Context) *attempt {
	a, _ := ctx.Value(attemptKey{}).(*attempt)
	return a
}

// handleCalls adds a handler to mux, with the route that continues its calls. method is empty or ends with a space.
func (s *Server) handleCalls(mux *http.ServeMux, method, pattern string, h http.Handler) {
	mux.Handle(method+pattern, s.withAttempt(h))
	mux.Handle(method+resume.Prefix+pattern, s.withAttempt(http.StripPrefix(resume.Prefix, h)))
}

func (s *Server) withAttempt(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, again := r.Header.Get(resume.CallHeader), strings.HasPrefix(r.URL.Path, resume.Prefix)
		if id == "" || len(id) > maxCallID || !resume.Supports(r.Method, r.URL.Path, r.Header.Get("Content-Type")) {
			next.ServeHTTP(w, r)
			return
		}
		age, err := strconv.ParseUint(r.Header.Get(resume.AgeHeader), 10, 32)
		mayRun := err == nil && (onlyReads(r.Method, r.URL.Path) || s.calls.remembers(time.Now().Add(-time.Duration(age)*time.Millisecond)))
		if again && !mayRun && s.calls.find(id) == nil {
			writeError(w, callGone())
			return
		}
		w.Header().Set(resume.CallHeader, id)
		r = r.WithContext(context.WithValue(r.Context(), attemptKey{}, &attempt{id: id, continues: again && err != nil, marks: w}))
		if !resume.IsFile(r.URL.Path) { // an upload must clean up first
			r.Body = wholeBody{r.Body}
		}
		next.ServeHTTP(w, r)
	})
}

// onlyReads reports whether a call can run any number of times.
func onlyReads(method, urlPath string) bool {
	return method == http.MethodGet || slices.Contains([]string{"List", "ListDir", "Stat"}, path.Base(urlPath))
}

// wholeBody aborts a request whose body is truncated.
type wholeBody struct{ io.ReadCloser }

func (b wholeBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.ErrUnexpectedEOF { //nolint:errorlint // never wrapped
		abortAttempt()
	}
	return n, err
}

// abortAttempt closes the connection. An error response could still reach the caller, who would take it for the result of the call.
func abortAttempt() { panic(http.ErrAbortHandler) }

func callGone() error {
	return httpErrorf(http.StatusGone, "the call is too old, or the sandbox has been paused, restarted or rolled back since")
}

func (s *Server) postAck(w http.ResponseWriter, r *http.Request) {
	c := s.calls.find(r.Header.Get(resume.CallHeader))
	offset, err := parseOffset(r.Header.Get(resume.OffsetHeader))
	switch {
	case c == nil:
		writeError(w, callGone())
		return
	case err != nil:
		writeError(w, httpErrorf(http.StatusBadRequest, "%v", err))
		return
	case offset == fromNow:
		if s := c.subscriber(); s != nil && r.Header.Get(resume.BrokenHeader) != "" {
			passed, _ := strconv.ParseInt(r.Header.Get(resume.BrokenHeader), 10, 64) // a proxy of 0.6 sends no number
			s.cutOff(passed)
		}
		c.giveUp()
	case c.subscriber() != nil:
		c.subscriber().acknowledge(offset)
	}
	w.Header().Set(resume.CallHeader, c.id)
	w.WriteHeader(http.StatusNoContent)
}

// parseOffset returns fromNow for an empty header.
func parseOffset(header string) (int64, error) {
	if header == "" {
		return fromNow, nil
	}
	offset, err := strconv.ParseInt(header, 10, 64)
	if err != nil || offset < 0 {
		return 0, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("%s %.40q: expected a number of bytes", resume.OffsetHeader, header))
	}
	return offset, nil
}

// runOnce gives all attempts of a unary call the result of the first.
func (s *Server) runOnce(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		a := attemptOf(ctx)
		if a == nil || onlyReads(http.MethodPost, req.Spec().Procedure) {
			return next(ctx, req)
		}
		c, err := s.calls.once(ctx, a.id, func(ctx context.Context) (any, error) { return next(ctx, req) })
		if connect.CodeOf(err) == connect.CodeCanceled && ctx.Err() != nil {
			abortAttempt()
		}
		if err != nil {
			return nil, err
		}
		if res, ok := c.result.(connect.AnyResponse); ok {
			return res, nil
		}
		return nil, callReused(a.id)
	}
}

func callReused(id string) error {
	return connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("%s %q belongs to another call", resume.CallHeader, id))
}
