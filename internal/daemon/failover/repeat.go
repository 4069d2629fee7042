package failover

import (
	"context"
	"net/http"
	"regexp"

	"github.com/google/uuid"

	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

const (
	// termEndedHeader marks a response that the end of a term has caused. It is for the server that the client has called.
	termEndedHeader = "Cloister-Term-Ended"
	// maxRepeats is the number of terms that one request can outlast.
	maxRepeats = 8
)

// sdkCreatePath matches the E2B routes that create sandboxes or snapshots. The SDKs send no idempotency key, and so cannot repeat them.
var sdkCreatePath = regexp.MustCompile(`^(/v2)?/sandboxes(/[^/]+/(fork|snapshots))?$`)

func isSDKCreate(r *http.Request) bool {
	return r.Method == http.MethodPost && sdkCreatePath.MatchString(r.URL.Path)
}

// dispatchCreate is dispatch for an SDK's create, which it repeats at the next leader. It names the earlier attempts, so that the
// leader can find what they have created.
func (e *Elector) dispatchCreate(w http.ResponseWriter, r *http.Request, from origin) {
	r = r.WithContext(r.Context()) // Attempt replaces the body
	for repeats := 0; ; repeats++ {
		e.mu.Lock()
		term := e.leader.Term
		e.mu.Unlock()
		again := func(h http.Header) bool {
			ended := h.Get(termEndedHeader) != ""
			h.Del(termEndedHeader)
			e.mu.Lock()
			defer e.mu.Unlock()
			return ended && repeats < maxRepeats && !e.retiring // the client of a stopping server must retry at another one
		}
		from.delivery.Attempt = uuid.NewString()
		if httpio.Attempt(w, r, again, func(w http.ResponseWriter, r *http.Request) { e.dispatch(w, r, from) }) {
			return
		}
		from.delivery.Abandoned = append(from.delivery.Abandoned, from.delivery.Attempt)
		// Otherwise the old leader would hold the request, and relay it for as long as it waits.
		ctx, cancel := context.WithTimeout(r.Context(), holdTimeout)
		e.await(ctx, func() bool { return e.leader.Term != term })
		cancel()
	}
}

// termWriter sets termEndedHeader on a failure during the end of a term.
type termWriter struct {
	http.ResponseWriter
	elector *Elector
	term    *term
}

// WriteHeader implements http.ResponseWriter.
func (w termWriter) WriteHeader(status int) {
	if status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout {
		w.elector.mu.Lock()
		if w.term.draining || w.term.ctx.Err() != nil {
			w.Header().Set(termEndedHeader, "true")
		}
		w.elector.mu.Unlock()
	}
	w.ResponseWriter.WriteHeader(status)
}

// Unwrap lets http.ResponseController reach the connection.
func (w termWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
