package volumes_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// slowRelease is a node that receives ReleaseVolume a second late.
type slowRelease struct{ *servertest.Node }

func (n slowRelease) ReleaseVolume(ctx context.Context, req *agentv1.ReleaseVolumeRequest) (*agentv1.ReleaseVolumeResponse, error) {
	servertest.Sleep(time.Second)
	return n.Node.ReleaseVolume(ctx, req)
}

// TestMoveToNodeWithOutdatedCopy moves a volume to a node while the server tells that node to set its outdated copy aside.
func TestMoveToNodeWithOutdatedCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, withEmptyFiles)
		v, other := makeVolume(t, c, volumes.Request{Name: "data"}), servertest.NewNode("bbbbbb")
		c.Join(t, other)
		c.Agents.Set(other.ID, slowRelease{other})
		servertest.Run(t, c)
		c.Volumes.QueueBackupReports(other.ID, []*nodev1.VolumeCopy{{VolumeId: string(v.ID)}})
		synctest.Wait()
		if _, err := c.Volumes.Move(t.Context(), "data", other.ID); err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(2 * time.Second)
		if !other.HasVolume(v.ID) {
			t.Error("the volume's new node has set its files aside")
		}
	})
}

// TestDrainSkipsVolumesThatLeft moves one volume and removes another while a drain is busy with the first.
func TestDrainSkipsVolumesThatLeft(t *testing.T) {
	c := servertest.NewCluster(t, withEmptyFiles)
	ctx := t.Context()
	for _, name := range []string{"first", "moved", "removed"} {
		makeVolume(t, c, volumes.Request{Name: name})
	}
	c.Join(t, servertest.NewNode("bbbbbb"))
	meanwhile := sync.OnceFunc(func() {
		_, err := c.Volumes.Move(ctx, "moved", "bbbbbb")
		if err := errors.Join(err, c.Volumes.Remove(ctx, "removed")); err != nil {
			t.Error(err)
		}
	})
	if _, left := c.Volumes.Drain(ctx, c.Node.ID, func(string) bool { meanwhile(); return true }); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
	if got, err := c.Volumes.Get(ctx, "moved"); err != nil || got.Node != "bbbbbb" {
		t.Errorf("the volume is on node %s, %v; want bbbbbb", got.Node, err)
	}
}
