package httpio

import (
	"fmt"
	"net/http"
	"regexp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

var (
	// keyedPath matches the routes that honor Idempotency-Key.
	keyedPath = regexp.MustCompile(`^(/v[12])?/sandboxes$`)
	// statePath matches the POST routes that only bring a sandbox into a state.
	statePath = regexp.MustCompile(`^(/v[12])?/sandboxes/[^/]+/(connect|pause|refreshes|timeout)$`)
)

// Repeatable reports whether sending a request twice has the same effect as sending it once.
func Repeatable(r *http.Request) bool {
	return r.Method != http.MethodPost || statePath.MatchString(r.URL.Path) || r.Header.Get("Idempotency-Key") != "" && keyedPath.MatchString(r.URL.Path)
}

// NeedsDrain reports whether a stopping server should wait for a request's client to disconnect. The JavaScript SDK cannot repeat a request
// with a body that a GOAWAY has refused, and neither SDK repeats one that meets the close of an idle HTTP/1 connection. Other clients can,
// and some take an advance GOAWAY for the connection's end.
func NeedsDrain(r *http.Request) bool {
	lang := r.Header.Get("Lang")
	return lang == "js" || lang == "python" && r.ProtoMajor == 1
}

// Interrupted returns the error for a request that may have taken effect. It invites a retry only if the request is Repeatable.
func Interrupted(r *http.Request, why string) error {
	err := errdefs.Unavailablef("%s, so the request may or may not have been applied", why)
	if Repeatable(r) {
		return err
	}
	return fmt.Errorf("%w: %w", errdefs.ErrOutcomeUnknown, err)
}
