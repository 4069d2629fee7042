package vmimages

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"os"
	"testing"

	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store/storetest"
)

// A power failure can truncate a file of an earlier version, and a backup can lack it.
func TestDamagedFileIsReportedAndReplaced(t *testing.T) {
	ctx, records := t.Context(), storetest.Open(t)
	c, err := cluster.New(ctx, cluster.Config{Log: slog.New(slog.DiscardHandler), History: &onCreated{do: func() {}}})
	if err != nil {
		t.Fatal(err)
	}
	im, disk := New(c, Config{Records: records, Dir: t.TempDir()}), make([]byte, 1<<20)
	disk[510], disk[511] = 0x55, 0xaa
	open := func(context.Context) (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(disk)), nil }
	for _, damage := range []func(string) error{func(path string) error { return os.Truncate(path, 4096) }, os.Remove} {
		for _, old := range records.DiskImages() {
			if err := records.DeleteDiskImage(ctx, old); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := im.Create(ctx, Request{Name: "disk", Disk: &Disk{OpenGeneralized: open}}); err != nil {
			t.Fatal(err)
		}
		im.imports.running.Wait()
		path := im.path(records.DiskImages()[0].Digest)
		if stored, err := os.ReadFile(path); !bytes.Equal(stored, disk) { //nolint:gosec // a temporary file
			t.Errorf("the new image has %d of %d bytes: %v", len(stored), len(disk), err)
		}
		if err := damage(path); err != nil {
			t.Fatal(err)
		}
		if got := im.List(ctx)[0]; got.State != "missing" {
			t.Errorf("the damaged image is %s", got.State)
		}
	}
	if err := im.Delete(ctx, "disk"); err != nil {
		t.Errorf("delete the missing image: %v", err)
	}
}
