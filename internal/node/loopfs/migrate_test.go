package loopfs

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// TestInterruptedMigration stops a migration after each step. A start must then find all data, and a second migration must succeed.
func TestInterruptedMigration(t *testing.T) {
	for name, steps := range map[string]int{"copied": 1, "marked": 2, "committed": 3} {
		t.Run(name, func(t *testing.T) {
			s, cfg := onExt4(t, "2G")
			at := func(name string) string { return filepath.Join(s.node, name) }
			err := errors.Join(os.Mkdir(s.node, 0o700), os.WriteFile(at("a"), []byte("old"), 0o600), os.Link(at("a"), at("b")), fill(at("volume"), 8<<20))
			for _, step := range []func() error{
				func() error { return s.copyIntoImage(t.Context()) },
				func() error { return os.WriteFile(at(copiedMark), nil, 0o600) },
				func() error { return durable.Move(s.unfinished(), s.image) },
			}[:steps] {
				err = errors.Join(err, step())
			}
			if err != nil {
				t.Fatal(err)
			}
			prepare(t, cfg)
			if err := os.WriteFile(at("a"), []byte("new"), 0o600); err != nil {
				t.Fatal(err)
			}
			if err = s.CheckMigration(); err == nil {
				err = s.Migrate(t.Context())
			}
			if committed := steps == 3; errors.Is(err, errdefs.ErrConflict) != committed || err != nil && !committed {
				t.Fatalf("second migration: %v", err)
			}
			prepare(t, cfg)
			clone(t, s)
			if got, err := os.ReadFile(at("b")); string(got) != "new" {
				t.Errorf("the hard link has %q, %v", got, err)
			}
			if got := blocks(t, at("volume")); got < 8<<20 {
				t.Errorf("a preallocated file has %d bytes", got)
			}
			if left, _ := filepath.Glob(filepath.Join(cfg.DataDir, "*.[no]*")); len(left) > 0 {
				t.Errorf("left behind: %q", left)
			}
		})
	}
}

func TestMigrationNeedsSpace(t *testing.T) {
	s, cfg := onExt4(t, "3G")
	if err := errors.Join(os.Mkdir(s.node, 0o700), fill(filepath.Join(s.node, "volume"), 2<<30)); err != nil {
		t.Fatal(err)
	}
	if err := s.Migrate(t.Context()); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("got %v; want ErrExhausted", err)
	}
	if _, err := os.Stat(filepath.Join(s.node, "volume")); err != nil || HasImage(cfg.DataDir) {
		t.Errorf("the data has moved: %v", err)
	}
}
