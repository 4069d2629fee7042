package agent

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// stepTime is how long each message, start and save takes in a world, so that a failure can fall between any two.
const stepTime = 20 * time.Millisecond

// watchedEngine fails the test as soon as two guests of a sandbox execute.
type watchedEngine struct {
	crashEngine
	meteredFreezer
	w *world
}

func (e watchedEngine) checkSingle(id types.SandboxID) {
	if n := len(e.w.executing(id)); n > 1 {
		e.w.t.Errorf("sandbox %s runs on %d hosts", id, n)
	}
}

func (e watchedEngine) Start(ctx context.Context, spec engine.Spec) error {
	if servertest.Sleep(stepTime); e.w.noStarts.Load() && !e.w.isNew(spec.ID) {
		return errdefs.Unavailablef("no guest can start")
	}
	defer e.checkSingle(spec.ID)
	return e.crashEngine.Start(ctx, spec)
}

// isNew reports whether a sandbox is being created.
func (w *world) isNew(id types.SandboxID) bool {
	s := w.leader.Load()
	if s == nil {
		return false
	}
	box, known := s.Cluster.Index.Get(id)
	return box.State == types.StateCreating || !known && !s.Cluster.UsageIncomplete()
}

func (e watchedEngine) Thaw(ctx context.Context, id types.SandboxID) error {
	defer e.checkSingle(id)
	return e.crashEngine.Thaw(ctx, id)
}

func (e watchedEngine) Save(ctx context.Context, id types.SandboxID, spec engine.SaveSpec) (engine.Saved, error) {
	servertest.Sleep(stepTime)
	return e.crashEngine.Save(ctx, id, spec)
}

// link connects one process of a node with the server. It loses requests and responses once either has crashed, and during a partition.
type link struct {
	*Agent
	w      *world
	crash  *crash
	cutOff *atomic.Bool
}

func (l *link) broken() bool {
	return l.w.leader.Load() == nil || l.cutOff.Load() || l.crash.step("message") != nil
}

func errLink() error { return wire.ToConnectError(errdefs.Unavailablef("the link is broken")) }

func send[Req, Resp any](ctx context.Context, l *link, req *Req, call func(context.Context, *Req) (*Resp, error)) (*Resp, error) {
	if servertest.Sleep(stepTime); l.broken() {
		return nil, errLink()
	}
	resp, err := call(ctx, req)
	if servertest.Sleep(stepTime); l.broken() {
		return nil, errLink()
	}
	return resp, err
}

func (l *link) Register(ctx context.Context, req *nodev1.RegisterRequest) (*nodev1.RegisterResponse, error) {
	if s := l.w.leader.Load(); s != nil && !l.broken() {
		return s.Nodes.Register(ctx, req)
	}
	return nil, errLink()
}

func (l *link) Report(ctx context.Context, req *nodev1.ReportRequest) (*nodev1.ReportResponse, error) {
	if s := l.w.leader.Load(); s != nil && !l.broken() {
		return s.Nodes.Report(ctx, req)
	}
	return nil, errLink()
}

func (l *link) Get(ctx context.Context, req *agentv1.GetRequest) (*agentv1.GetResponse, error) {
	return send(ctx, l, req, l.Agent.Get)
}

func (l *link) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	return send(ctx, l, req, l.Agent.Create)
}

func (l *link) Snapshot(ctx context.Context, req *agentv1.SnapshotRequest) (*agentv1.SnapshotResponse, error) {
	return send(ctx, l, req, l.Agent.Snapshot)
}

func (l *link) Pause(ctx context.Context, req *agentv1.PauseRequest) (*agentv1.PauseResponse, error) {
	return send(ctx, l, req, l.Agent.Pause)
}

func (l *link) Resume(ctx context.Context, req *agentv1.ResumeRequest) (*agentv1.ResumeResponse, error) {
	return send(ctx, l, req, l.Agent.Resume)
}

func (l *link) Resize(ctx context.Context, req *agentv1.ResizeRequest) (*agentv1.ResizeResponse, error) {
	return send(ctx, l, req, l.Agent.Resize)
}

func (l *link) Kill(ctx context.Context, req *agentv1.KillRequest) (*agentv1.KillResponse, error) {
	return send(ctx, l, req, l.Agent.Kill)
}

func (l *link) Depart(ctx context.Context, req *agentv1.DepartRequest) (*agentv1.DepartResponse, error) {
	return send(ctx, l, req, l.Agent.Depart)
}

func (l *link) Receive(ctx context.Context, req *agentv1.ReceiveRequest) (*agentv1.ReceiveResponse, error) {
	return send(ctx, l, req, l.Agent.Receive)
}

func (l *link) Arrive(ctx context.Context, req *agentv1.ArriveRequest) (*agentv1.ArriveResponse, error) {
	return send(ctx, l, req, l.Agent.Arrive)
}

func (l *link) Return(ctx context.Context, req *agentv1.ReturnRequest) (*agentv1.ReturnResponse, error) {
	return send(ctx, l, req, l.Agent.Return)
}

func (l *link) Forget(ctx context.Context, req *agentv1.ForgetRequest) (*agentv1.ForgetResponse, error) {
	return send(ctx, l, req, l.Agent.Forget)
}

func (l *link) Guard(ctx context.Context, req *agentv1.GuardRequest) (*agentv1.GuardResponse, error) {
	return send(ctx, l, req, l.Agent.Guard)
}

func (l *link) RecoverSandbox(ctx context.Context, req *agentv1.RecoverSandboxRequest) (*agentv1.RecoverSandboxResponse, error) {
	return send(ctx, l, req, l.Agent.RecoverSandbox)
}
