package builder

import (
	"archive/tar"
	"bytes"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/registry"
)

func TestLoginStaysWithItsRegistry(t *testing.T) {
	base := image.Request{Sources: []string{"docker://a.test/app"}, Password: "secret", Restrictions: registry.Restrictions{Restricted: true}}
	for sources, want := range map[string]string{"docker://a.test/tools": "secret", "docker://golang": "", "a.test/x b.test/x": ""} {
		if got := stageRequest(base, strings.Fields(sources)); got.Password != want || !got.Restricted {
			t.Errorf("%s: got %+v", sources, got)
		}
	}
}

func FuzzFlatten(f *testing.F) {
	pack := func(name string, content []byte) []byte {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		_ = w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))})
		_, _ = w.Write(content)
		_ = w.Close()
		return b.Bytes()
	}
	f.Add(pack("inner", pack("../../x", []byte("text"))))
	f.Fuzz(func(t *testing.T, archive []byte) {
		var flat bytes.Buffer
		_ = flatten(tar.NewWriter(&flat), bytes.NewReader(archive), []string{"inner"}, time.Time.UTC)
		r := tar.NewReader(&flat)
		for h, err := r.Next(); err == nil; h, err = r.Next() {
			if !strings.HasPrefix(path.Clean(h.Name)+"/", copyRoot+"/") {
				t.Errorf("entry %q is outside the destination", h.Name)
			}
		}
	})
}
