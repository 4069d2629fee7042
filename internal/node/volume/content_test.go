package volume

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestContent sends its requests in order, so that later steps see the effects of earlier ones.
func TestContent(t *testing.T) {
	k := newTestManager(t)
	id, files := k.createTestVolume(t)
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("of the machine"), 0o600); err != nil {
		t.Fatal(err)
	}
	for link, target := range map[string]string{"out": secret, "up": "../..", "in": "a"} {
		if err := os.Symlink(target, filepath.Join(files, link)); err != nil {
			t.Fatal(err)
		}
	}
	h := k.Content(func(context.Context) bool { return true })
	for _, tt := range []struct {
		method, target, body string
		status               int
		want                 string
	}{
		{"PUT", "file?path=/a/b/file.txt", "hello", 201, `"path":"/a/b/file.txt","size":5,"mode":438`},
		{"GET", "file?path=a/b/file.txt", "", 200, "hello"},
		{"PUT", "file?path=/a/b/file.txt&mode=384", "other", 201, `"mode":384`},
		{"PUT", "file?path=/a/b/file.txt", "again", 201, `"mode":384`},
		{"GET", "file?path=/a/./b//file.txt", "", 200, "again"},
		{"GET", "file?path=/in/b/file.txt", "", 200, "again"},
		{"GET", "file?path=//none", "", 404, "/none: no such file or directory"},
		{"GET", "path?path=/a/b/file.txt/c", "", 404, "/a/b/file.txt/c: not a directory"},
		{"DELETE", "path?path=/a/b/file.txt/c", "", 404, ""},
		{"PUT", "file?path=/a/b/file.txt&force=false", "x", 409, "already exists"},
		{"PUT", "file?path=/a/b/file.txt&force=true", "again", 201, ""},
		{"GET", "file?path=/a", "", 400, "is not a file"},
		{"PUT", "file?path=/a", "x", 400, "is a directory"},
		{"PUT", "file?path=/", "x", 400, "is a directory"},
		{"PUT", "file?path=/a/b/file.txt/c", "x", 400, ""},
		{"PUT", "file?path=/x&mode=99999", "x", 400, "mode"},
		{"GET", "file?path=/out", "", 400, ""},
		{"PUT", "file?path=/up/x", "x", 400, ""},
		{"GET", "file?path=/../../../../../../etc/passwd", "", 404, ""},
		{"GET", "file?path=a%00", "", 400, "zero byte"},
		{"POST", "dir?path=/d", "", 201, `"type":"directory"`},
		{"POST", "dir?path=/d", "", 409, ""},
		{"POST", "dir?path=/d&force=true", "", 200, `"path":"/d"`},
		{"POST", "dir?path=/x/y", "", 404, ""},
		{"POST", "dir?path=/x/y&force=true&mode=448", "", 201, `"mode":448`},
		{"PUT", "file?path=/x/new&force=false", "x", 201, ""},
		{"GET", "dir?path=/a", "", 200, `"path":"/a/b"`},
		{"GET", "dir?path=/a/b/file.txt", "", 400, "is not a directory"},
		{"GET", "dir?path=/none", "", 404, ""},
		{"GET", "dir?path=/&depth=0", "", 400, "depth"},
		{"GET", "dir?path=/&depth=65", "", 400, "depth"},
		{"PUT", "file?path=/large&uid=4294967295", "", 400, "uid"},
		{"PUT", "file?path=/large&gid=9223372036854775807", "", 400, "gid"},
		{"POST", "dir?path=/large&mode=4096", "", 400, "mode"},
		{"GET", "path?path=/", "", 200, `"name":"","type":"directory","path":"/"`},
		{"GET", "path?path=/out", "", 200, `"type":"symlink"`},
		{"PATCH", "path?path=/d", `{"mode":1023}`, 200, `"mode":1023`},
		{"PATCH", "path?path=/d", `{"mode":-1}`, 400, "mode -1"},
		{"PATCH", "path?path=/d", `7`, 400, "must be JSON"},
		{"PATCH", "path?path=/none", `{"mode":1}`, 404, ""},
		{"DELETE", "path?path=/x", "", 204, ""},
		{"DELETE", "path?path=/x", "", 404, ""},
		{"DELETE", "path?path=/out", "", 204, ""},
		{"DELETE", "path?path=", "", 400, "the volume itself"},
	} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), tt.method, "/volumes/"+string(id)+"/"+tt.target, strings.NewReader(tt.body)))
		if w.Code != tt.status || !strings.Contains(w.Body.String(), tt.want) {
			t.Errorf("%s %s: %d %s; want %d %s", tt.method, tt.target, w.Code, w.Body, tt.status, tt.want)
		}
	}
	if text, err := os.ReadFile(secret); err != nil || string(text) != "of the machine" {
		t.Errorf("a file on the host: %q, %v", text, err)
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/volumes/"+string(id)+"/dir?path=/&depth=2", nil))
	var entries []Entry
	if err := json.Unmarshal(w.Body.Bytes(), &entries); err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		names = append(names, e.Path)
	}
	if diff := cmp.Diff([]string{"/a", "/a/b", "/d", "/in", "/up"}, names); diff != "" {
		t.Errorf("two levels: %s", diff)
	}
}

// TestBrokenUpload checks that an interrupted upload leaves only the old file.
func TestBrokenUpload(t *testing.T) {
	k := newTestManager(t)
	id, files := k.createTestVolume(t)
	if err := os.WriteFile(filepath.Join(files, "f"), []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	body := io.MultiReader(strings.NewReader("ne"), cut{})
	w := httptest.NewRecorder()
	k.Content(func(context.Context) bool { return true }).ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodPut, "/volumes/"+string(id)+"/file?path=f", body))
	text, err := os.ReadFile(filepath.Join(files, "f"))
	left, listErr := os.ReadDir(files)
	if w.Code < 400 || err != nil || listErr != nil || string(text) != "old" || len(left) != 1 {
		t.Errorf("%d %s: %q and %d files, %v, %v", w.Code, w.Body, text, len(left), err, listErr)
	}
}

type cut struct{}

func (cut) Read([]byte) (int, error) { return 0, io.ErrUnexpectedEOF }

func TestContentRejectsNonServers(t *testing.T) {
	k := newTestManager(t)
	id, _ := k.createTestVolume(t)
	w := httptest.NewRecorder()
	k.Content(func(context.Context) bool { return false }).ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/volumes/"+string(id)+"/dir", nil))
	if w.Code != http.StatusForbidden {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}
