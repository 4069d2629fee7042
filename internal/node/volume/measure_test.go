package volume

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestMeasureCountsEachFileOnce(t *testing.T) {
	const size = 1 << 20
	k := newTestManager(t)
	id, files := k.createTestVolume(t)
	at := func(name string) string { return filepath.Join(files, name) }
	data := make([]byte, size)
	_, _ = rand.Read(data) // not compressible
	err := errors.Join(
		os.Mkdir(at("dir"), 0o700), os.WriteFile(at("dir/a"), data, 0o600), os.Link(at("dir/a"), at("link")), os.Symlink("/usr", at("outside")),
		os.WriteFile(at("sparse"), nil, 0o600), os.Truncate(at("sparse"), 1<<30),
	)
	if err != nil {
		t.Fatal(err)
	}
	if used, err := k.measure(t.Context(), id); err != nil || used < size || used >= 2*size {
		t.Errorf("%d bytes, %v; want about %d", used, err, size)
	}
}
