package api_test

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/types"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1/vmv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// vmNode responds like a node with VMs, and runs nothing.
type vmNode struct {
	vmv1connect.UnimplementedMachineServiceHandler

	mu       sync.Mutex
	machines map[string]*vmv1.Machine
}

// update changes a VM, which it creates if necessary, and returns a copy.
func (n *vmNode) update(id string, change func(*vmv1.Machine)) *vmv1.Machine {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.machines[id] == nil {
		n.machines[id] = &vmv1.Machine{Status: &vmv1.Status{State: string(types.VMStopped)}}
	}
	change(n.machines[id])
	return proto.CloneOf(n.machines[id])
}

func (n *vmNode) PutMachine(_ context.Context, req *vmv1.PutMachineRequest) (*vmv1.PutMachineResponse, error) {
	return &vmv1.PutMachineResponse{Machine: n.update(req.GetMachine().GetId(), func(m *vmv1.Machine) { proto.Merge(m, req.GetMachine()) })}, nil
}

func (n *vmNode) Command(_ context.Context, req *vmv1.CommandRequest) (*vmv1.CommandResponse, error) {
	state := types.VMRunning
	if req.GetAction() == string(types.VMStop) {
		state = types.VMStopped
	}
	return &vmv1.CommandResponse{Machine: n.update(req.GetId(), func(m *vmv1.Machine) { m.Status.State = string(state) })}, nil
}

func (n *vmNode) Snapshot(_ context.Context, req *vmv1.SnapshotRequest) (*vmv1.SnapshotResponse, error) {
	return &vmv1.SnapshotResponse{Machine: n.update(req.GetId(), func(m *vmv1.Machine) {
		switch req.GetAction() {
		case "create":
			m.Snapshots = append(m.Snapshots, &vmv1.MachineSnapshot{Name: req.GetName()})
		case "remove":
			m.Snapshots = slices.DeleteFunc(m.Snapshots, func(s *vmv1.MachineSnapshot) bool { return s.GetName() == req.GetName() })
		}
	})}, nil
}

func (n *vmNode) RemoveMachine(_ context.Context, req *vmv1.RemoveMachineRequest) (*vmv1.RemoveMachineResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.machines, req.GetId())
	return &vmv1.RemoveMachineResponse{}, nil
}

// Follow responds to the first poll only. VMs change by commands, whose responses report the change.
func (n *vmNode) Follow(ctx context.Context, req *vmv1.FollowRequest) (*vmv1.FollowResponse, error) {
	if req.GetRevision() != 0 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return proto.CloneOf(&vmv1.FollowResponse{Revision: 1, Machines: slices.Collect(maps.Values(n.machines))}), nil
}

// RoundTrip has every image, and copies VMs. All other responses stay open.
func (n *vmNode) RoundTrip(r *http.Request) (*http.Response, error) {
	switch {
	case strings.HasSuffix(r.URL.Path, "/import"):
		var c types.VMCopy
		if err := json.Unmarshal([]byte(r.Header.Get(wire.CopyHeader)), &c); err != nil {
			return nil, err
		}
		n.update(string(c.VM.ID), func(m *vmv1.Machine) { proto.Merge(m, wire.VMToWire(&c.VM)) })
	case strings.HasSuffix(r.URL.Path, "/disk") && r.URL.Query().Has("image"):
		return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(strings.Repeat("d", 1024)))}, nil
	case strings.HasSuffix(r.URL.Path, "/export"), strings.HasPrefix(r.URL.Path, "/vms/images/"):
	default:
		return silentNode{}.RoundTrip(r)
	}
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

// vmCluster is a cluster whose node takes VMs. It needs a synctest bubble.
type vmCluster struct {
	*servertest.Cluster
	configure func(*server.Config)
}

func newVMCluster(t *testing.T, change func(*server.Config)) *vmCluster {
	t.Helper()
	node, dir := &vmNode{machines: make(map[string]*vmv1.Machine)}, t.TempDir()
	c := &vmCluster{configure: func(cfg *server.Config) {
		cfg.ImageDir = dir
		cfg.VMClients = func(types.NodeID) (vmv1connect.MachineServiceClient, bool) { return node, true }
		cfg.NodeFiles = func(types.NodeID) (*http.Client, error) { return &http.Client{Transport: node}, nil }
		if change != nil {
			change(cfg)
		}
	}}
	c.Cluster = servertest.NewCluster(t, c.configure)
	c.Node.VMs = true
	c.start(t)
	return c
}

func (c *vmCluster) start(t *testing.T) {
	t.Helper()
	c.Join(t, c.Node)
	go c.VMs.Run(t.Context())
	synctest.Wait()
}

func (c *vmCluster) restart(t *testing.T) {
	t.Helper()
	c.Restart(t, c.configure)
	c.start(t)
}

// addImage uploads a raw disk of 1 KiB, and creates an image from it.
func (c *caller) addImage(t *testing.T, name string) {
	t.Helper()
	c.ok(t, "PUT", "/v1/files/"+name+"?complete=true", name+strings.Repeat(".", 1024-len(name)))
	c.ok(t, "POST", "/v1/images", `{"name":"`+name+`","file":"`+name+`"}`)
}
