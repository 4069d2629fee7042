package httpio

import (
	"bytes"
	"io"
	"maps"
	"net/http"
)

// maxRepeatedBody is the size of the largest request body that Attempt retains, in bytes.
const maxRepeatedBody = 256 << 10

// Attempt serves a request, and reports whether it has responded. If the status is 503 or 504, and again returns true for the response's
// header, Attempt discards the response and rewinds r.Body. The caller then repeats the request on the client's behalf.
func Attempt(w http.ResponseWriter, r *http.Request, again func(http.Header) bool, serve http.HandlerFunc) (responded bool) {
	a := &attempt{ResponseWriter: w, body: r.Body, again: again}
	before, inner := w.Header().Clone(), r.WithContext(r.Context())
	if r.Body != nil && r.Body != http.NoBody {
		inner.Body = io.NopCloser(a)
	}
	if serve(a, inner); !a.withheld {
		return true
	}
	clear(w.Header())
	maps.Copy(w.Header(), before)
	if len(a.read) > 0 {
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(a.read), a.body))
	}
	return false
}

// attempt records a request's body, and withholds its response.
type attempt struct {
	http.ResponseWriter
	body  io.Reader
	again func(http.Header) bool

	// read has the body so far, unless that is too large.
	read              []byte
	tooLarge          bool
	started, withheld bool
}

func (a *attempt) Read(p []byte) (int, error) {
	n, err := a.body.Read(p)
	if a.tooLarge = a.tooLarge || len(a.read)+n > maxRepeatedBody; !a.tooLarge {
		a.read = append(a.read, p[:n]...)
	}
	return n, err
}

// WriteHeader implements http.ResponseWriter.
func (a *attempt) WriteHeader(status int) {
	if !a.started && (status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout) {
		a.withheld = a.again(a.Header()) && !a.tooLarge
	}
	if a.started = true; !a.withheld {
		a.ResponseWriter.WriteHeader(status)
	}
}

func (a *attempt) Write(p []byte) (int, error) {
	if a.started = true; a.withheld {
		return len(p), nil
	}
	return a.ResponseWriter.Write(p)
}

// FlushError implements the method that http.ResponseController calls.
func (a *attempt) FlushError() error {
	if a.started = true; a.withheld {
		return nil
	}
	return http.NewResponseController(a.ResponseWriter).Flush()
}

// Flush implements http.Flusher.
func (a *attempt) Flush() { _ = a.FlushError() } // the next write fails too

// Unwrap lets http.ResponseController reach the connection.
func (a *attempt) Unwrap() http.ResponseWriter { return a.ResponseWriter }
