package registry

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// handlerTransport serves requests without a network.
type handlerTransport http.HandlerFunc

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h(w, r)
	return w.Result(), nil
}

func TestRetriesWaitAsRequested(t *testing.T) {
	for _, tt := range []struct {
		status, refusals int
		header           string
		wait             time.Duration
		want             error
	}{
		{429, 2, "100", 200 * time.Second, nil},
		{503, 1, "Sat, 01 Jan 2000 00:02:00 GMT", 2 * time.Minute, nil},
		{429, 3, "soon", time.Second, nil},
		{502, 3, "", 0, nil},
		{429, 1000, "0", time.Minute, errdefs.ErrExhausted},
		{429, 10, "", time.Second, errdefs.ErrExhausted},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, fail := context.WithCancelCause(t.Context())
			defer fail(nil)
			r := &retrier{spec: pullSpec{maxWait: pullWait, notify: func(string) {}}, limits: &rateLimits{}, fail: fail}
			r.inner = handlerTransport(func(w http.ResponseWriter, _ *http.Request) {
				if tt.refusals--; tt.refusals >= 0 {
					w.Header().Set("Retry-After", tt.header)
					w.WriteHeader(tt.status)
				}
			})
			began := time.Now()
			resp, err := r.RoundTrip(httptest.NewRequestWithContext(ctx, http.MethodGet, "/v2/app/manifests/1", nil))
			if !errors.Is(err, tt.want) || time.Since(began) < tt.wait || err == nil && (resp.Body.Close() != nil || resp.StatusCode != http.StatusOK) {
				t.Errorf("%+v: got %v, %v after %v", tt, resp, err, time.Since(began))
			}
		})
	}
}
