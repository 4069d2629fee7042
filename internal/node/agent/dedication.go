package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// A node with the container engine is dedicated to the projects that may use it, because an escape from a container reaches everything on
// the host. The server sends it nothing else. The node checks that too.

// CheckProject returns ErrExhausted for a project that the node does not serve.
func (rg *registry) CheckProject(p types.Project) error { return rg.cfg.Projects.Check(p) }

// CheckServer returns ErrUnavailable if the node must not accept data whose project it cannot tell, such as an image or an upload.
func (a *Agent) CheckServer() error {
	if len(a.cfg.Projects) == 0 || a.registered.Load() {
		return nil
	}
	return errdefs.Unavailablef("node %s has container-projects, and has not registered with a server yet: retry", a.cfg.Name)
}

// checkSandbox returns an error unless the node may run a project's sandbox on an engine.
func (rg *registry) checkSandbox(p types.Project, e types.Engine) error {
	if e.SharesKernel() && len(rg.cfg.Projects) == 0 {
		return errdefs.Unsupportedf("the engine %s is disabled on node %s: if project %s is trusted, add it to the node's container-projects", e, rg.cfg.Name, p)
	}
	return rg.CheckProject(p)
}

// checkCheckpoint rejects the checkpoint of another project's sandbox. That of a build names no project.
func (rg *registry) checkCheckpoint(m *checkpoint.Manifest) error {
	if m.Project == "" {
		return nil
	}
	return rg.CheckProject(types.ParseProject(m.Project))
}

// Build builds a template of a project that the node serves, or one that the cluster has for all projects.
func (a *Agent) Build(ctx context.Context, req *agentv1.BuildRequest) (*agentv1.BuildResponse, error) {
	e := types.Engine(req.GetEngine())
	if err := a.checkSandbox(types.ParseProject(req.GetCache()), e); err != nil && (!req.GetShared() || e.SharesKernel()) {
		return nil, err
	}
	return a.Builder.Build(ctx, req)
}

// Push pushes an image for a project that the node serves. The request has the project's registry login.
func (a *Agent) Push(ctx context.Context, req *agentv1.PushRequest) (*agentv1.PushResponse, error) {
	if err := a.CheckProject(types.ParseProject(req.GetProject())); err != nil {
		return nil, err
	}
	return a.Builder.Push(ctx, req)
}

// PutFile stores a part of a build's upload, unless it may be another project's.
func (a *Agent) PutFile(ctx context.Context, req *agentv1.PutFileRequest) (*agentv1.PutFileResponse, error) {
	if err := a.CheckServer(); err != nil {
		return nil, err
	}
	claim := a.disk.Claim(pressure.Request{Operation: pressure.Write, Project: pressure.ParseProject(req.GetProject())})
	defer claim.Release()
	if err := claim.Use(int64(len(req.GetData()))); err != nil {
		return nil, err
	}
	return a.Builder.PutFile(ctx, req)
}

// PutVolume creates or attaches a volume of a project that the node serves.
func (a *Agent) PutVolume(ctx context.Context, req *agentv1.PutVolumeRequest) (*agentv1.PutVolumeResponse, error) {
	if err := a.CheckProject(types.ParseProject(req.GetVolume().GetProject())); err != nil {
		return nil, err
	}
	return a.Manager.PutVolume(ctx, req)
}

// checkDedication returns ErrConflict if a change of container-projects would put containers beside the data of other projects.
func (a *Agent) checkDedication(ctx context.Context, records []journal.Record) error {
	if len(a.cfg.Projects) == 0 {
		return nil
	}
	for i := range records {
		r := &records[i]
		if r.Warm || r.BuildID != "" || r.State.Ended() {
			continue
		}
		if err := a.CheckStored("sandbox "+string(r.ID), r.Project); err != nil {
			return err
		}
	}
	for _, m := range a.saves.List() {
		if a.checkCheckpoint(&m) != nil {
			return a.CheckStored("checkpoint "+m.ID, types.ParseProject(m.Project))
		}
	}
	volumes, err := a.ListVolumes(ctx, &agentv1.ListVolumesRequest{})
	for _, v := range volumes.GetVolumes() {
		if err := a.CheckStored("volume "+v.GetId(), types.ParseProject(v.GetProject())); err != nil {
			return err
		}
	}
	return err
}

// CheckStored returns ErrConflict if something that the node had at its start belongs to a project that it does not serve.
func (rg *registry) CheckStored(what string, p types.Project) error {
	if rg.cfg.Projects.Serves(p) {
		return nil
	}
	return errdefs.Conflictf("container-projects omits project %s, but this node has its %s: add the project if it is trusted; otherwise start with "+
		"the previous setting, drain and remove the node, run `cloister reset` on it, and join it again", p, what)
}
