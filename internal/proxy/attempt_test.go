package proxy

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// TestCallIsRepeatedAfterAPauseLongerThanTheSandboxHasRun relies on the agent's monotonic clock, which excludes a pause.
func TestCallIsRepeatedAfterAPauseLongerThanTheSandboxHasRun(t *testing.T) {
	a := newRig(t, nil).serveAgent(t)
	post := func(path, body, age string) int {
		req := httptest.NewRequestWithContext(t.Context(), http.MethodPost, path, strings.NewReader(body))
		req.Header = http.Header{"Content-Type": {"application/json"}, resume.CallHeader: {path + age}, resume.AgeHeader: {age}}
		res := httptest.NewRecorder()
		a.ServeHTTP(res, req)
		return res.Code
	}
	initAt := func(at time.Time, keepStreams bool) {
		if code := post("/init", fmt.Sprintf(`{"timestamp":%q,"keepStreams":%t}`, at.Format(time.RFC3339Nano), keepStreams), ""); code >= 300 {
			t.Fatalf("init: %d", code)
		}
	}
	const halfAnHour, twoHours, files = "1800000", "7200000", resume.Prefix + resume.FileService
	initAt(time.Now(), false)
	initAt(time.Now().Add(time.Hour), true)
	if code := post(files+"MakeDir", `{"path":"new"}`, halfAnHour); code != http.StatusOK {
		t.Errorf("a write from during the pause: %d", code)
	}
	if code := post(files+"MakeDir", `{"path":"old"}`, twoHours); code != http.StatusGone {
		t.Errorf("a write from before the start: %d", code)
	}
	if code := post(files+"Stat", `{"path":"new"}`, twoHours); code != http.StatusOK {
		t.Errorf("a read from before the start: %d", code)
	}
	initAt(time.Now().Add(2*time.Hour), false)
	if code := post(files+"Remove", `{"path":"new"}`, halfAnHour); code != http.StatusGone {
		t.Errorf("a write from before a rollback: %d", code)
	}
}
