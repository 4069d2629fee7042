package kernel

import (
	"os"
	"path/filepath"
	"testing"
)

func TestInputFileHasOnlyTheLastText(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "cell"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	input := inputFile{File: f}
	for _, text := range []string{"", "a long cell", "short", "equal", "", "", "longer again"} {
		if err := input.replace([]byte(text)); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(f.Name()); err != nil || string(got) != text {
			t.Errorf("got %q, %v; want %q", got, err, text)
		}
	}
}
