package guest

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// uploadCall is an upload that its caller may repeat. The agent does not buffer the body, so an attempt starts again unless an earlier one
// has finished.
type uploadCall struct {
	latest atomic.Pointer[uploadAttempt]
	// done is the result, or nil. Only the attempt whose turn it is uses it.
	done []written
}

type uploadAttempt struct {
	over chan struct{}

	mu sync.Mutex
	// control is nil once the attempt is over, because its connection then serves other requests.
	control *http.ResponseController
}

// abort ends the attempt's wait for its body, on a connection that may have broken without the agent knowing.
func (a *uploadAttempt) abort() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.control != nil {
		_ = a.control.SetReadDeadline(time.Unix(1, 0)) // fails only on a closed connection
	}
}

func (a *uploadAttempt) finish() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.control = nil
	close(a.over)
}

// receiveOnce is u.receive for an attempt of a call.
func (s *Server) receiveOnce(w http.ResponseWriter, r *http.Request, id string, u *upload) error {
	c, err := s.calls.once(r.Context(), id, func(context.Context) (any, error) { return &uploadCall{}, nil })
	if err != nil {
		abortAttempt()
	}
	call, ok := c.result.(*uploadCall)
	if !ok {
		return httpErrorf(http.StatusBadRequest, "%v", callReused(id))
	}
	mine := &uploadAttempt{over: make(chan struct{}), control: http.NewResponseController(w)}
	defer mine.finish()
	if previous := call.latest.Swap(mine); previous != nil {
		previous.abort()
		<-previous.over // it removes its partial file
	}
	body := &watchedBody{ReadCloser: r.Body}
	if r.Body = body; call.done != nil {
		_, _ = io.Copy(io.Discard, body) // a caller that is still sending would miss the response
		u.done = call.done
	} else if err = u.receive(r); err == nil {
		call.done = u.done
	}
	if body.broken {
		abortAttempt()
	}
	return err
}

// watchedBody records whether a request's connection broke.
type watchedBody struct {
	io.ReadCloser
	broken bool
}

func (b *watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.broken = b.broken || err != nil && !errors.Is(err, io.EOF)
	return n, err
}
