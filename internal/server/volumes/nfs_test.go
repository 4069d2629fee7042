package volumes_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

func withClasses(t *testing.T, settings ...string) func(*server.Config) {
	t.Helper()
	var all []types.StorageClass
	for _, text := range settings {
		class, err := types.ParseStorageClass(text)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, class)
	}
	return func(cfg *server.Config) { cfg.StorageClasses = all }
}

// nfsNode reports the NFS server of each volume that it is asked to attach.
type nfsNode struct {
	*servertest.Node
	attach func(volume, server string) error
}

func (n nfsNode) PutVolume(ctx context.Context, req *agentv1.PutVolumeRequest) (*agentv1.PutVolumeResponse, error) {
	if err := n.attach(req.GetVolume().GetName(), req.GetVolume().GetStorage().GetParameters()["server"]); err != nil {
		return nil, err
	}
	return n.Node.PutVolume(ctx, req)
}

func TestVolumesFollowOwnNFSServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := func(address string) func(*server.Config) {
			return withClasses(t, "nfs-server nfs path=/volumes server="+address, "nas nfs path=/volumes server="+address)
		}
		c := servertest.NewCluster(t, at("192.0.2.1"))
		makeVolume(t, c, volumes.Request{Name: "idle", Class: "nfs-server"})
		makeVolume(t, c, volumes.Request{Name: "mounted", Class: "nfs-server"})
		makeVolume(t, c, volumes.Request{Name: "other", Class: "nas"})
		servertest.MustCreate(t, c, requestWithMounts("mounted:/v"))
		c.Restart(t, at("192.0.2.9"))
		c.Join(t, c.Node)
		attached, started := make(chan string, 16), time.Now()
		c.Agents.Set(c.Node.ID, nfsNode{c.Node, func(_, server string) error {
			if time.Since(started) == 0 {
				return errdefs.Conflictf("the NFS server has not started yet")
			}
			attached <- server
			return nil
		}})
		go c.Volumes.Run(t.Context())
		servertest.Advance(t, c, 30*time.Second, c.Node)
		for name, want := range map[string]string{"idle": "192.0.2.9", "mounted": "192.0.2.9", "other": "192.0.2.1"} {
			if v, err := c.Volumes.GetRecord(t.Context(), name); err != nil || v.Parameters["server"] != want {
				t.Errorf("volume %s: %v, %v; want the server %s", name, v.Parameters, err, want)
			}
		}
		if len(attached) != 2 || <-attached != "192.0.2.9" {
			t.Error("the node was not sent the new address once for each volume")
		}
	})
}

func TestSizedNFSVolumesUseVersion4(t *testing.T) {
	c := servertest.NewCluster(t, withClasses(t, "nas nfs server=nas path=/export", "old nfs server=nas path=/export version=3"))
	for _, tt := range []struct {
		req   volumes.Request
		quota int64
		want  string
	}{
		{volumes.Request{Name: "sized", Class: "nas", SizeBytes: 1 << 30}, 0, "4"},
		{volumes.Request{Name: "plain", Class: "nas"}, 0, ""},
		{volumes.Request{Name: "clone", From: "plain", SizeBytes: 1 << 30}, 0, "4"},
		{volumes.Request{Name: "chosen", Class: "old", SizeBytes: 1 << 30}, 0, "3"},
		{volumes.Request{Name: "limited", Class: "nas"}, 1 << 40, "4"},
	} {
		c.Cluster.Quotas.Set("", types.Quota{DiskBytes: tt.quota})
		if got := makeVolume(t, c, tt.req).Parameters["version"]; got != tt.want {
			t.Errorf("%s: version %q, want %q", tt.req.Name, got, tt.want)
		}
	}
}
