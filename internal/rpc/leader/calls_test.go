package leader

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func post(ctx context.Context, h http.Handler, procedure string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/agent.v1.AgentService/"+procedure, nil)
	r.Header.Set("Content-Type", "application/proto")
	h.ServeHTTP(w, r)
	return w
}

func isRejection(w *httptest.ResponseRecorder) bool {
	return w.Code == http.StatusServiceUnavailable && strings.Contains(w.Body.String(), `"unavailable"`)
}

func TestDrainWaitsForACreateButNotForALongPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls Calls
		h := calls.Track(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			<-time.After(map[bool]time.Duration{true: 3 * time.Second, false: time.Minute}[strings.HasSuffix(r.URL.Path, "Create")])
		}))
		go post(t.Context(), h, "Create")
		go post(t.Context(), h, "GetBuild")
		synctest.Wait()
		began := time.Now()
		if calls.Drain(t.Context()); time.Since(began) != 3*time.Second+flushDelay {
			t.Errorf("drained after %s", time.Since(began))
		}
		if w := post(t.Context(), h, "SetTimeout"); !isRejection(w) {
			t.Errorf("a later call got %d %s", w.Code, w.Body)
		}
		<-time.After(time.Minute)
	})
}

// TestCanceledCallIsRejected rules out an empty response with the status 200, which the server would report as an internal error.
func TestCanceledCallIsRejected(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if w := post(ctx, new(Calls).Track(http.NotFoundHandler()), "Create"); !isRejection(w) {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}
