package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// sourceRequest is a request that lists the sources of an artifact.
type sourceRequest interface {
	GetPeers() []*agentv1.Peer
	GetBucket() bool
	GetSealed() bool
	GetKeys() map[string][]byte
}

func sourcesOf(r sourceRequest) transfer.Sources {
	return transfer.Sources{Peers: peersOf(r.GetPeers()), Bucket: r.GetBucket(), Keys: r.GetKeys(), Sealed: r.GetSealed()}
}

func peersOf(list []*agentv1.Peer) (peers []transfer.Peer) {
	for _, p := range list {
		peers = append(peers, transfer.Peer{Node: types.NodeID(p.GetNodeId()), Address: p.GetAddress(), Grant: p.GetGrant()})
	}
	return peers
}

// Fetch downloads an image or a checkpoint from a peer or the bucket.
func (a *Agent) Fetch(ctx context.Context, req *agentv1.FetchRequest) (*agentv1.FetchResponse, error) {
	if err := a.CheckServer(); err != nil {
		return nil, err
	}
	from := sourcesOf(req)
	from.Project = req.GetProject()
	ctx = diskclaim.Without(ctx) // evacuations, drains and recoveries name no project, and may use the reserve
	if name := req.GetProject(); name != "" {
		var release func()
		ctx, release = a.disk.WithClaim(ctx, types.ParseProject(name))
		defer release()
	}
	var resp *agentv1.FetchResponse
	var err error
	switch digest, id := req.GetImageDigest(), req.GetCheckpointId(); {
	case (digest == "") == (id == ""):
		err = errdefs.Invalidf("fetch of image %.80q and checkpoint %.80q: expected exactly one of them", digest, id)
	case digest != "":
		resp, err = a.fetchTemplate(ctx, req, from)
	default:
		resp, err = a.fetchCheckpoint(ctx, req, from)
	}
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// fetchTemplate downloads the image of a template.
func (a *Agent) fetchTemplate(ctx context.Context, req *agentv1.FetchRequest, from transfer.Sources) (*agentv1.FetchResponse, error) {
	digest, template := req.GetImageDigest(), types.TemplateID(req.GetTemplateId())
	if !store.IsDigest(digest) {
		return nil, errdefs.Invalidf("image digest %.80q: expected sha256: and 64 hex digits", digest)
	}
	moved, err := a.artifacts.Transfers.Image(ctx, digest, template, from)
	if err != nil {
		return nil, err
	}
	a.warmFor(req, poolKey{Digest: digest, Size: wire.ResourcesFromWire(req.GetWarm())}, checkpoint.Manifest{})
	return &agentv1.FetchResponse{MovedBytes: moved}, nil
}

// fetchCheckpoint downloads a checkpoint.
func (a *Agent) fetchCheckpoint(ctx context.Context, req *agentv1.FetchRequest, from transfer.Sources) (*agentv1.FetchResponse, error) {
	if req.GetReplica() {
		if err := a.artifacts.DropStaleCopy(req.GetCheckpointId()); err != nil {
			return nil, err
		}
	}
	m, moved, err := a.artifacts.Transfers.Checkpoint(ctx, req.GetCheckpointId(), from, req.GetReplica())
	if err != nil {
		return nil, err
	}
	if !m.Pause {
		a.warmFor(req, withEngine(poolKey{Digest: m.ImageDigest, Size: m.Resources, Checkpoint: m.ID}, m.Engine, types.ParseProject(m.Project)), m)
	}
	resp := &agentv1.FetchResponse{MovedBytes: moved, Checkpoint: toWireCheckpoint(&m)}
	if m.Replica {
		parcel, _ := a.artifacts.StoredParcel(m.ID) // only a restored server needs it, and reports its absence
		resp.Sandbox = parcel.GetSandbox()
	}
	return resp, nil
}

// warmFor starts a warm pool if the request specifies one.
func (a *Agent) warmFor(req *agentv1.FetchRequest, k poolKey, from checkpoint.Manifest) {
	if req.GetWarm() == nil || k.Size.MilliCPU <= 0 || k.Size.MemoryBytes <= 0 || k.Size.DiskBytes <= 0 || k.Size.GPUs > 0 {
		return
	}
	a.pools.demand(&createSpec{template: types.TemplateID(req.GetTemplateId()), pool: k, from: from})
	a.wakeReconciler()
}

// Store writes a checkpoint, and the image that it needs, to the bucket.
func (a *Agent) Store(ctx context.Context, req *agentv1.StoreRequest) (*agentv1.StoreResponse, error) {
	moved, err := a.artifacts.Transfers.Store(ctx, req.GetCheckpointId(), req.GetKeys())
	if err != nil {
		return nil, err
	}
	return &agentv1.StoreResponse{MovedBytes: moved}, nil
}
