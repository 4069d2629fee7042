package volumes_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

func TestVolumeOnStorageServerCountsInQuota(t *testing.T) {
	c := servertest.NewCluster(t, func(cfg *server.Config) {
		cfg.StorageClasses = []types.StorageClass{{Name: "shared", Driver: types.StoragePath, Parameters: map[string]string{"path": "/srv/volumes"}}}
	})
	c.Cluster.Quotas.Set("", types.Quota{DiskBytes: 25 << 30})
	makeVolume(t, c, volumes.Request{Name: "data", Class: "shared"})
	if _, used := c.Cluster.Quotas.Of(""); used.DiskBytes != 10<<30 {
		t.Errorf("a volume that was created without a size counts with %d bytes; want 10 GiB", used.DiskBytes)
	}
}

// The fake node's volumes have 1 GiB of files.
func TestVolumeFromBeforeTheQuotaCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		old := makeVolume(t, c, volumes.Request{Name: "old"})
		makeVolume(t, c, volumes.Request{Name: "older"})
		expect := func(when string, want int64) {
			t.Helper()
			if _, used := c.Cluster.Quotas.Of(""); used.DiskBytes != want {
				t.Errorf("%s: %d bytes count, want %d", when, used.DiskBytes, want)
			}
		}
		go c.Volumes.Run(t.Context())
		c.Cluster.Quotas.Set("", types.Quota{DiskBytes: 2 << 30})
		servertest.Advance(t, c, 3*time.Minute, c.Node)
		expect("with a quota", 2<<30)
		upload := &volumes.FileRequest{Method: http.MethodPut, Part: "file", Body: strings.NewReader("x"), Length: -1}
		if _, err := c.Volumes.Files(t.Context(), old.ID, upload); !errors.Is(err, errdefs.ErrExhausted) { //nolint:bodyclose // it fails
			t.Errorf("an upload at the quota: %v", err)
		}
		if err := c.Volumes.Remove(t.Context(), "old"); err != nil {
			t.Fatal(err)
		}
		expect("after a removal", 1<<30)
		c.Cluster.Quotas.Set("", types.Quota{})
		servertest.Advance(t, c, time.Minute, c.Node)
		expect("without a quota", 0)
	})
}
