package volumes_test

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// emptyFiles is a file service that accepts every request.
type emptyFiles struct{}

func (emptyFiles) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func withEmptyFiles(cfg *server.Config) {
	cfg.NodeFiles = func(types.NodeID) (*http.Client, error) { return &http.Client{Transport: emptyFiles{}}, nil }
}

func TestUnconfirmedWriteKeepsFilesAndQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, withEmptyFiles)
		c.Records.FailWrites("volumes/", true)
		_, created := c.Volumes.Create(t.Context(), volumes.Request{Name: "new", SizeBytes: 1 << 30})
		synctest.Wait() // for the store's watch
		_, cloned := c.Volumes.Create(t.Context(), volumes.Request{Name: "clone", From: "new"})
		_, resized := c.Volumes.Resize(t.Context(), "new", 2<<30)
		for _, err := range []error{created, cloned, resized} {
			if !errors.Is(err, errdefs.ErrUnavailable) {
				t.Errorf("got %v, want the store's error", err)
			}
		}
		if n := c.Node.VolumeCount(); n != 2 {
			t.Errorf("the node has the files of %d volumes, want both that have a record", n)
		}
		if _, used := c.Cluster.Quotas.Of(""); used.DiskBytes != 3<<30 {
			t.Errorf("the project uses %d GiB, want 3", used.DiskBytes>>30)
		}
	})
}

func TestUnconfirmedMove(t *testing.T) {
	for name, lost := range map[string]bool{"committed": false, "not committed": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewCluster(t, withEmptyFiles)
				v := makeVolume(t, c, volumes.Request{Name: "data"})
				owner, other := servertest.NewNode("bbbbbb"), c.Node
				c.Join(t, owner)
				if lost {
					owner, other = other, owner
				}
				servertest.RunServer(t, c.Server)
				c.Records.FailWrites("volumes/", !lost)
				if _, err := c.Volumes.Move(t.Context(), "data", ""); !errors.Is(err, errdefs.ErrUnavailable) {
					t.Fatalf("got %v, want the store's error", err)
				}
				servertest.Sleep(time.Minute)
				if !owner.HasVolume(v.ID) || !other.HasVolume(v.ID) {
					t.Error("a copy was deleted while the outcome was unknown")
				}
				if _, err := c.Sandboxes.Create(t.Context(), requestWithMounts("data:/data")); !errors.Is(err, errdefs.ErrConflict) {
					t.Errorf("mounted while the outcome was unknown: %v", err)
				}
				c.Records.Heal()
				servertest.Sleep(time.Minute)
				if !owner.HasVolume(v.ID) || other.HasVolume(v.ID) {
					t.Errorf("want a copy only on node %s, which the record names", owner.ID)
				}
				if box := servertest.MustCreate(t, c, requestWithMounts("data:/data")); box.NodeID != owner.ID {
					t.Errorf("mounted on node %s, want %s", box.NodeID, owner.ID)
				}
			})
		})
	}
}
