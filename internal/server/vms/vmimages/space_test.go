package vmimages

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
)

func newCluster() *cluster.Cluster { return &cluster.Cluster{Quotas: quota.NewTracker()} }

// TestImportStopsWhenSpaceRunsOut downloads, decompresses and converts a disk of 8 MiB.
func TestImportStopsWhenSpaceRunsOut(t *testing.T) {
	im, dir, disk := converting(t), t.TempDir(), bytes.Repeat([]byte("disk"), 2<<20)
	packed, raw, vmdk := filepath.Join(dir, "gz"), filepath.Join(dir, "raw"), filepath.Join(dir, "vmdk")
	writeTo(t, packed, func(w io.Writer) (io.WriteCloser, error) { return gzip.NewWriterLevel(w, gzip.BestSpeed) }, disk)
	if err := errors.Join(os.WriteFile(raw, disk, 0o600), exec.CommandContext(t.Context(), "qemu-img", "convert", "-O", "vmdk", raw, vmdk).Run()); err != nil {
		t.Fatal(err)
	}
	source := httptest.NewServer(http.FileServer(http.Dir(dir)))
	defer source.Close()
	u, err := url.Parse(source.URL + "/raw")
	if err != nil {
		t.Fatal(err)
	}
	for name, limit := range map[string]func(*cluster.Cluster){
		"quota":         func(c *cluster.Cluster) { c.Quotas.Set("", types.Quota{DiskBytes: 4 << 20}) },
		"reserved-disk": func(c *cluster.Cluster) { c.Limits.ReservedDisk = 1 << 60 },
	} {
		im.cluster = newCluster()
		limit(im.cluster)
		errs := map[string]error{"download": im.importStream(t.Context(), &job{}, func(ctx context.Context, j *job, to io.Writer) error {
			return im.get(ctx, j, remote{u, safedial.Rules{Allowed: []string{u.Host}}}, to)
		})}
		for _, path := range []string{packed, vmdk} {
			errs[filepath.Base(path)] = im.importFile(t.Context(), &types.DiskImage{}, path, im.newScratch(t.Context()))
		}
		for what, err := range errs {
			if !errors.Is(err, errdefs.ErrExhausted) {
				t.Errorf("%s beyond %s: %v", what, name, err)
			}
		}
		left, _ := os.ReadDir(im.cfg.Dir)
		if _, used := im.cluster.Quotas.Of(""); used.DiskBytes != 0 || len(left) > 0 {
			t.Errorf("%s: %d bytes are still counted, and the files %v are left", name, used.DiskBytes, left)
		}
	}
}
