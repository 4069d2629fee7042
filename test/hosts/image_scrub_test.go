package hosts_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestScrubDeletesADamagedImage damages the only copy of an unused image, so that no other node's copy can replace it first.
func TestScrubDeletesADamagedImage(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	set := newImageSet(t, c.Server)
	set.build(c, "task")
	dir := imageDir(t, c, c.Server, "task")
	c.Server.Signal(os.Interrupt)
	damageImage(t, dir)
	c.Server.Again()

	c.Wait("the deletion", func(context.Context) bool {
		_, err := os.Stat(dir)
		return errors.Is(err, fs.ErrNotExist)
	})
	if got := metric(t.Context(), c.Server, "cloister_node_damaged_images_total"); got != 1 {
		t.Errorf("the node counts %v damaged images; want 1", got)
	}
	set.start(c, "task") // the node pulls the image again
}

// damageImage overwrites the start of the image in a directory, and makes it due for the scrub.
func damageImage(t *testing.T, dir string) {
	t.Helper()
	f, err := os.OpenFile(dir+"/rootfs.erofs", os.O_WRONLY, 0)
	_, writeErr := f.WriteAt(make([]byte, setBytes), 0)
	if err := errors.Join(err, writeErr, f.Close(), os.Chtimes(dir, time.Time{}, time.Unix(1, 0))); err != nil {
		t.Fatal(err)
	}
}
