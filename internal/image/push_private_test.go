package image

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// TestPushOmitsHiddenFiles looks for a file that a later layer has deleted.
func TestPushOmitsHiddenFiles(t *testing.T) {
	const marker = "the content of the hidden file"
	for name, tt := range map[string]struct {
		dir, pusher string
		derived     bool
		exported    bool
	}{
		"a bind mount":                     {dir: ".cloister-build", pusher: "course"},
		"a bind mount of the base":         {dir: ".cloister-build", pusher: "course", derived: true},
		"another project's layer":          {dir: "private", pusher: "default"},
		"the layer of a published base":    {dir: "private", pusher: "default", derived: true},
		"its own layer, as Docker does it": {dir: "private", pusher: "course", exported: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, nil)
			layer := func(files ...string) string {
				r := s.NewRecorder()
				defer closeTest(t, r)
				return record(t, r, files...)
			}
			img, err := s.ComposeFinal(t.Context(), base(t, s).Digest, []string{layer(tt.dir+"/file", marker), layer(".wh."+tt.dir, "", "app", "1")}, Result{Project: "course"}, nil)
			if err == nil && tt.derived {
				img, err = s.ComposeFinal(t.Context(), img.Digest, []string{layer("more", "1")}, Result{Project: tt.pusher}, nil)
			}
			if err != nil {
				t.Fatal(err)
			}
			path := filepath.Join(t.TempDir(), "image.tar")
			if err := s.Push(t.Context(), PushRequest{Digest: img.Digest, Destination: "docker-archive:" + path, Project: tt.pusher}, nil); err != nil {
				t.Fatal(err)
			}
			if archive, err := os.ReadFile(path); err != nil || bytes.Contains(archive, []byte(marker)) != tt.exported { //nolint:gosec // a temporary file
				t.Errorf("the archive has the file: %t, %v", !tt.exported, err)
			}
		})
	}
}
