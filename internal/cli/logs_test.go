package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLogs(t *testing.T) {
	w := &world{t: t}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "cloister.log"), []byte("one\ntwo\nthree\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		args []string
		want string
	}{
		{nil, "one\ntwo\nthree\n"},
		{[]string{"--lines", "0"}, "one\ntwo\nthree\n"},
		{[]string{"-n", "1"}, "three\n"},
	} {
		if r := w.do(append([]string{"logs", "--data-dir", dir}, tt.args...)...); r.code != 0 || r.out != tt.want {
			t.Errorf("logs %v: %d, %q, %s; want %q", tt.args, r.code, r.out, r.err, tt.want)
		}
	}
	if r := w.do("logs", "server", "--data-dir", dir); r.code != 0 || r.out != "one\ntwo\nthree\n" {
		t.Errorf("server logs: %+v", r)
	}
	if r := w.do("logs", "a", "b"); r.code != exitUsage {
		t.Errorf("two arguments: %+v", r)
	}
	if r := w.do("logs", "--data-dir", dir, "--lines", "-1"); r.code != exitUsage {
		t.Errorf("-1 lines: %+v", r)
	}
}

func TestLogsOfNode(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/members/n1/logs":
			_, _ = io.WriteString(w, r.URL.RawQuery)
		case "/v1/members/cut/logs":
			w.Header().Set("Content-Length", "9")
		default:
			http.Error(w, `{"message":"no such member"}`, http.StatusNotFound)
		}
	}))
	defer api.Close()
	w := &world{t: t, env: []string{"E2B_API_URL=" + api.URL, "E2B_API_KEY=key", "HOME=" + t.TempDir(), "CLOISTER_DATA_DIR=" + t.TempDir()}}
	t.Chdir(t.TempDir())
	check := func(args, want string) {
		t.Helper()
		if r := w.do(strings.Fields(args)...); !strings.Contains(r.out+r.err, want) || (r.code == 0) != (r.out != "") {
			t.Errorf("%s: %+v, want %q", args, r, want)
		}
	}
	check("logs --node n1", "follow=false&lines=100")
	check("logs proxy --node n1 -f -n 0", "follow=true&lines=0&role=proxy")
	check("logs --node cut", "was interrupted")
	if err := os.WriteFile("hosts.ini", []byte("[server]\nother ansible_connection=local\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	check("logs --node n1", "lines=100")
	check("logs --node unknown", `"unknown" is not in hosts.ini`)
	check("logs --node n1 -i hosts.ini", `"n1" is not in hosts.ini`)
}
