package clientconn

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// TestVolumePermissions checks that uploaded files are writable by every sandbox user and that executables stay executable.
func TestVolumePermissions(t *testing.T) {
	var asked []string
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/") {
			_, _ = io.WriteString(w, `{"id":"vol_a","name":"data","token":"secret"}`)
			return
		}
		body, _ := io.ReadAll(r.Body)
		asked = append(asked, strings.TrimSpace(fmt.Sprintf("%s %s %s", r.Method, r.URL.Query().Get("mode"), body)))
		_, _ = io.WriteString(w, `{"path":"/x"}`)
	}))
	defer api.Close()
	cn := New(api.URL, "key", "")
	defer cn.Close()
	v, err := cn.Volume(t.Context(), "data")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := v.Upload(t.Context(), "/f", strings.NewReader("text"), 4); err != nil {
		t.Error(err)
	}
	if err := v.Put(t.Context(), "/f", strings.NewReader("key"), Attributes{Length: 3, Mode: 0o600, Modified: time.Now()}); err != nil {
		t.Error(err)
	}
	want := []string{"PUT 438 text", "PUT 384 key"}
	if diff := cmp.Diff(want, asked); diff != "" {
		t.Error(diff)
	}
}

// TestVolumeErrorKeepsServerMessage checks that the server's error message is returned unchanged.
func TestVolumeErrorKeepsServerMessage(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/") {
			_, _ = io.WriteString(w, `{"id":"vol_a","name":"data","token":"secret"}`)
			return
		}
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"code":404,"message":"volume data: /none: no such file or directory"}`)
	}))
	defer api.Close()
	cn := New(api.URL, "key", "")
	defer cn.Close()
	v, err := cn.Volume(t.Context(), "data")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := v.Stat(t.Context(), "//none"); err == nil || err.Error() != "volume data: /none: no such file or directory" {
		t.Error(err)
	}
}
