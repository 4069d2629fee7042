package volumes_test

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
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

// TestWriterIsPausedAtTheQuota has a sandbox fill a volume that has no size.
func TestWriterIsPausedAtTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const quota = 100 << 30
		c := servertest.NewCluster(t, nil)
		makeVolume(t, c, volumes.Request{Name: "old", Shared: true})
		mount := func(readOnly bool) types.SandboxID {
			mounts := []volumes.MountRequest{{Volume: "old", Path: "/data", ReadOnly: readOnly}}
			return servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour, Volumes: mounts}).ID
		}
		writer, reader := mount(false), mount(true)
		expect := func(when string, want agentv1.State) {
			t.Helper()
			servertest.Advance(t, c, 2*time.Minute, c.Node)
			if c.Node.Has(writer) != want || c.Node.Has(reader) != agentv1.State_STATE_RUNNING {
				t.Errorf("%s: the writer is %s and the reader %s; want %s and running", when, c.Node.Has(writer), c.Node.Has(reader), want)
			}
		}
		go c.Volumes.Run(t.Context())
		c.Cluster.Quotas.Set("", types.Quota{DiskBytes: 1})
		expect("with a new quota that is too small", agentv1.State_STATE_RUNNING)
		c.Cluster.Quotas.Set("", types.Quota{DiskBytes: quota})
		c.Node.GrowVolumes(1 << 30)
		expect("after writes within the quota", agentv1.State_STATE_RUNNING)
		c.Node.GrowVolumes(quota)
		expect("after writes past the quota", agentv1.State_STATE_PAUSED)
		if _, err := c.Sandboxes.Resume(t.Context(), writer, sandboxes.ConnectRequest{Timeout: time.Hour}); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("resume past the quota: %v", err)
		}
		c.Node.GrowVolumes(-quota)
		expect("after files were deleted", agentv1.State_STATE_PAUSED)
		if _, err := c.Sandboxes.Resume(t.Context(), writer, sandboxes.ConnectRequest{Timeout: time.Hour}); err != nil {
			t.Errorf("resume within the quota: %v", err)
		}
	})
}

// discardingNode reads each request body as a node does, and fails if that fails.
type discardingNode struct{}

func (discardingNode) RoundTrip(r *http.Request) (*http.Response, error) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		return nil, err
	}
	return &http.Response{StatusCode: http.StatusCreated, Body: http.NoBody}, nil
}

func TestUploadsToVolumeFromBeforeTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const measured, free = 1 << 30, 100 << 10
		c := servertest.NewCluster(t, func(cfg *server.Config) {
			cfg.NodeFiles = func(types.NodeID) (*http.Client, error) { return &http.Client{Transport: discardingNode{}}, nil }
		})
		old := makeVolume(t, c, volumes.Request{Name: "old"})
		go c.Volumes.Run(t.Context())
		c.Cluster.Quotas.Set("", types.Quota{DiskBytes: measured + free})
		servertest.Advance(t, c, 10*time.Second, c.Node)
		for _, step := range []struct {
			name         string
			size, length int64
			err          error
			counted      int64
		}{
			{"too large, with an unknown length", free + 1, -1, errdefs.ErrExhausted, 0},
			{"with a length", free / 2, free / 2, nil, free / 2},
			{"too large after the previous one", free/2 + 1, free/2 + 1, errdefs.ErrExhausted, free / 2},
			{"with an unknown length", free / 2, -1, nil, free},
		} {
			upload := &volumes.FileRequest{Method: http.MethodPut, Part: "file", Body: bytes.NewReader(make([]byte, step.size)), Length: step.length}
			resp, err := c.Volumes.Files(t.Context(), old.ID, upload)
			if err == nil {
				_ = resp.Body.Close()
			}
			_, used := c.Cluster.Quotas.Of("")
			if !errors.Is(err, step.err) || errors.Is(err, errdefs.ErrUnavailable) || used.DiskBytes != measured+step.counted {
				t.Errorf("%s: %v, and %d uploaded bytes count; want %v and %d", step.name, err, used.DiskBytes-measured, step.err, step.counted)
			}
		}
		servertest.Advance(t, c, 2*time.Minute, c.Node)
		if _, used := c.Cluster.Quotas.Of(""); used.DiskBytes != measured {
			t.Errorf("after the next measurement, %d bytes count; want %d", used.DiskBytes, measured)
		}
	})
}
