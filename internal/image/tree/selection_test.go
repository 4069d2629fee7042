package tree

import (
	"slices"
	"strings"
	"testing"
)

func TestGlobThroughLinks(t *testing.T) {
	root := New(DefaultLimits())
	for _, name := range []string{"/a", "/b"} {
		if err := root.Symlink("/", name, Attr{}); err != nil {
			t.Fatal(err)
		}
	}
	if got := root.Glob("../*/b"); !slices.Equal(got, []string{"/a/b", "/b/b"}) {
		t.Errorf("got %q", got)
	}
	if got := root.Glob(strings.Repeat("*/", 30)); got != nil {
		t.Errorf("got %d paths from a cycle", len(got))
	}
}
