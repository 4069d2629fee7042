package checkpoint

import (
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestDeltaSeedIsNearestRelative(t *testing.T) {
	s, fork := open(t, t.TempDir()), Manifest{SandboxID: "f", Project: "a", Ancestors: []string{"source", "p", "published", "g"}}
	const usable = 5 // the others are never seeds
	all := []Manifest{
		{ID: "own", Project: "a", SandboxID: "f", Ancestors: fork.Ancestors},
		{ID: "source", Project: "b", SandboxID: "p"},
		{ID: "sibling", Project: "a", SandboxID: "s", Ancestors: fork.Ancestors},
		{ID: "parent", Project: "a", SandboxID: "p"},
		{ID: "cousin", Project: "a", SandboxID: "c", Ancestors: []string{"other", "g"}},
		{ID: "published", Project: "b", SandboxID: "g"},
		{ID: "foreign", Project: "b", SandboxID: "x", Ancestors: fork.Ancestors},
		{ID: "large", Project: "a", SandboxID: "y", Ancestors: fork.Ancestors, Bytes: 1 << 30},
		{ID: "stranger", Project: "a", SandboxID: "z"},
	}
	for i, m := range all {
		m.Kind, m.CreatedAt = manifest().Kind, time.Unix(int64(i), 0)
		addPages(t, s, m.ID, m, make([]byte, minChunked))
	}
	for i, m := range all[:usable+1] {
		got, want := "", ""
		if r := s.NewDeltaReader(t.Context(), &fork, minChunked); r != nil {
			got = r.seed.f.Name()
			r.Close()
		}
		if i < usable {
			want = filepath.Join(s.path(m.ID), stateDir, pagesFile)
		}
		if got != want {
			t.Errorf("the seed is %q, want %q", got, want)
		}
		check(t, s.Remove(m.ID))
	}
}

func TestAncestorsOfClone(t *testing.T) {
	m := Manifest{ID: "saved", SandboxID: "p", Ancestors: slices.Repeat([]string{"old"}, maxAncestors)}
	if got := m.AncestorsOfClone(); got != nil {
		t.Errorf("without a large file: %q", got)
	}
	m.Files = map[string]int64{pagesFile: minChunked}
	if got := m.AncestorsOfClone(); len(got) != maxAncestors || !slices.Equal(got[:3], []string{"saved", "p", "old"}) {
		t.Errorf("with a large file: %q", got)
	}
}
