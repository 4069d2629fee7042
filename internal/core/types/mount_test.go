package types_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestParseMount(t *testing.T) {
	for text, want := range map[string]types.VolumeMount{
		"data:/data":        {Name: "data", Path: "/data"},
		"data/:/data:rw":    {Name: "data", Path: "/data"},
		"data/a/./b/:/x:ro": {Name: "data", SubPath: "a/b", Path: "/x", ReadOnly: true},
		"data/..a:/x":       {Name: "data", SubPath: "..a", Path: "/x"},
	} {
		if got, err := types.ParseMount(text); err != nil || got != want {
			t.Errorf("%q: %+v, %v; want %+v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "data", "data:x", "/srv:/x", "data/..:/x", "data/a/../b:/x", "data//etc:/x", "data/\x00:/x"} {
		if _, err := types.ParseMount(text); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%q: %v; want ErrInvalid", text, err)
		}
	}
}

func FuzzParseMount(f *testing.F) {
	f.Add("data/a/../b:/x:ro")
	f.Add("data/a//b:/x")
	f.Fuzz(func(t *testing.T, text string) {
		m, err := types.ParseMount(text)
		if err == nil && m.SubPath != "" && (!filepath.IsLocal(m.SubPath) || filepath.Clean(m.SubPath) != m.SubPath) {
			t.Errorf("%q has the subpath %q", text, m.SubPath)
		}
	})
}

func FuzzParseOwner(f *testing.F) {
	for _, text := range []string{"0:0", "1000", "-1:1", "65536:0", "1:2:3"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		uid, gid, err := types.ParseOwner(text)
		if err != nil {
			return
		}
		var u, g uint16
		if _, err := fmt.Sscanf(text+"!", "%d:%d!", &u, &g); err != nil || uint32(u) != uid || uint32(g) != gid {
			t.Errorf("%q was accepted as %d:%d", text, uid, gid)
		}
	})
}
