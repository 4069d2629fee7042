package api_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestDrainedVMGetsRoomBeforeCreates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVMCluster(t, nil)
		go c.Nodes.Run(t.Context())
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		admin.addImage(t, "disk")
		admin.ok(t, "POST", "/v1/vms", `{"name":"one","image":"disk","memory_bytes":1073741824}`)
		admin.ok(t, "POST", "/v1/vms/one/actions/stop", "")
		admin.ok(t, "PATCH", "/v1/nodes/aaaaaa", `{"cordoned":true}`)
		other := servertest.NewNode("bbbbbb")
		other.VMs, other.Capacity.MemoryBytes = true, 1<<30
		other.SetImages(servertest.BaseDigest)
		c.Join(t, other)
		job, stop := context.WithCancel(t.Context())
		defer stop()
		for range 4 {
			go func() {
				for job.Err() == nil {
					box, err := c.Sandboxes.Create(job, sandboxes.CreateRequest{Timeout: time.Hour, Metadata: map[string]string{types.KeyCreateWait: "1h"}})
					select {
					case <-time.After(5 * time.Second):
					case <-job.Done():
					}
					if err == nil {
						_ = c.Sandboxes.Kill(job, box.ID)
					}
				}
			}()
		}
		servertest.Advance(t, c.Cluster, 2*time.Second, c.Node, other)
		admin.ok(t, "POST", "/v1/nodes/aaaaaa/drain", `{"all":true}`)
		servertest.Advance(t, c.Cluster, time.Minute, c.Node, other)
		if d := servertest.MustGetNode(t, c.Cluster, "aaaaaa").Drain; d.MovedVMs != 1 {
			t.Errorf("the drain: %+v", d)
		}
	})
}

func TestInterruptedVMKeepsItsQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var node *vmNode
		c := newVMCluster(t, func(cfg *server.Config) {
			client, _ := cfg.VMClients("")
			node, _ = client.(*vmNode)
		})
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		admin.addImage(t, "disk")
		v, err := c.VMs.Create(t.Context(), runningVM("web"))
		if err != nil {
			t.Fatal(err)
		}
		node.update(string(v.ID), func(m *vmv1.Machine) {
			m.Status = &vmv1.Status{State: string(types.VMStopped), Cause: string(types.CauseShutdown), Interrupted: true}
		})
		c.restart(t)
		c.Server.Cluster.Quotas.Set("", types.Quota{Sandboxes: 1})
		if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); errdefs.CodeOf(err) != errdefs.CodeQuota {
			t.Errorf("a create in the VM's place: %v", err)
		}
	})
}
