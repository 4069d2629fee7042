package interpreter

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// startServer returns a function that posts to an interpreter, whose agent accepts the token "right".
func startServer(t *testing.T) func(path, token, body string) *httptest.ResponseRecorder {
	t.Helper()
	agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(tokenHeader) != "right" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		_, _ = io.WriteString(w, `{"V":"sandbox"}`)
	}))
	s := newServer(agent.URL, t.TempDir())
	t.Cleanup(func() {
		agent.Close()
		for _, c := range s.contexts.all {
			c.stop(errRemoved)
		}
	})
	return func(path, token, body string) *httptest.ResponseRecorder {
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodPost, path, strings.NewReader(body))
		r.Header.Set(tokenHeader, token)
		s.routes().ServeHTTP(w, r)
		return w
	}
}

func TestRejectedRequests(t *testing.T) {
	post := startServer(t)
	if got := post("/execute", "wrong", `{}`).Code; got != http.StatusUnauthorized {
		t.Errorf("a wrong token got %d", got)
	}
	for body, want := range map[string]int{
		`{"code":1}`: 400, `{"context_id":"x","language":"js"}`: 400, `{"env_vars":{"a=":""}}`: 400, `{"context_id":"x"}`: 404, `{"language":"cobol"}`: 500,
	} {
		if got := post("/execute", "right", body).Code; got != want {
			t.Errorf("%s: got %d, want %d", body, got, want)
		}
	}
	for n := 2; n <= maxContexts; n++ {
		if got := post("/contexts", "", `{}`).Code; (got == http.StatusOK) != (n < maxContexts) {
			t.Fatalf("with %d contexts: got %d", n, got)
		}
	}
}

func TestBashCells(t *testing.T) {
	post := startServer(t)
	for _, c := range [][2]string{
		{`"echo $V $W","env_vars":{"V":"cell","W":"w"}`, "cell w\n"},
		{`"echo $V $W; cat; exec 3>&1 4>&1"`, "sandbox\n"},
		{`"printf '€%.0s' {1..50000}"`, strings.Repeat("€", 50000)},
		{`"n=1; (exit 7)"`, "ExitStatus"},
		{`"exec 2>/dev/null; set -euo pipefail; f() { false; n=2; }; f; n=3"`, "ExitStatus"},
		{`"set -e; false || echo handled"`, "handled\n"},
		{`"echo $n"`, "1\n"},
		{`"kill -9 $$"`, "KernelDied"},
		{`"echo $n"`, "\n"},
	} {
		var got strings.Builder
		for text := range strings.Lines(post("/execute", "right", `{"language":"bash","code":`+c[0]+`}`).Body.String()) {
			var l struct{ Text, Name string }
			if err := json.Unmarshal([]byte(text), &l); err != nil {
				t.Fatal(err)
			}
			got.WriteString(l.Text + l.Name)
		}
		if got.String() != c[1] {
			t.Errorf("%s: got %.200q, want %.200q", c[0], &got, c[1])
		}
	}
}
