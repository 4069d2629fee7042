package agent

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/builder"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

const (
	// capacityTimeout is how long a build waits for capacity for its sandbox.
	capacityTimeout = 5 * time.Minute
	capacityRetry   = 2 * time.Second
)

// buildHost implements builder.Host.
type buildHost struct{ *Agent }

func (h buildHost) Go(work func(context.Context)) bool {
	return h.tasks.run(func(ctx context.Context) {
		ctx, done := h.evacuator.preemptible(ctx)
		defer done()
		work(ctx)
	})
}

func (h buildHost) Released() { h.wakeReconciler() }

// Built records a template's new image, and marks the warm pools of its earlier images as stale.
func (h buildHost) Built(ctx context.Context, template types.TemplateID, im store.Image, source string) error {
	err := h.artifacts.KeepImage(ctx, journal.Image{Digest: im.Digest, TemplateID: template, Bytes: im.Bytes, Source: source, BuiltAt: now()})
	if err != nil {
		return err
	}
	h.pools.markStale(func(k poolKey, of types.TemplateID) bool { return of == template && k.Digest != im.Digest })
	return nil
}

// Spare records an image that no template uses yet. If the process exits during the build, the next process deletes the image.
func (h buildHost) Spare(ctx context.Context, im store.Image) error {
	return h.artifacts.RecordImage(ctx, &im, "")
}

func (h buildHost) HasCheckpoint(id string) bool {
	_, err := h.saves.Get(id)
	return err == nil
}

func (h buildHost) LinkCheckpoint(id, from string) (*agentv1.Checkpoint, error) {
	held, err := h.saves.Hold(from)
	if err != nil {
		return nil, err
	}
	defer held.Release()
	if version, err := h.guests.sentryOf(held.Dir); err != nil || !h.guests.isCurrent(version) { // a rebuild is how a template gets a gVisor update
		return nil, errdefs.NotFoundf("checkpoint %s was not saved by the current gVisor version", from)
	}
	m, err := h.saver.linkCheckpoint(id, held, false)
	if err != nil {
		return nil, err
	}
	return toWireCheckpoint(&m), nil
}

// Open starts a build sandbox. Its record stays in the creating state, which guarantees cleanup even after a crash.
func (h buildHost) Open(ctx context.Context, o builder.SandboxSpec) (builder.Sandbox, error) {
	in, err := h.admitOrWait(ctx, &o)
	if err != nil {
		return nil, err
	}
	rec := in.record()
	rec.TemplateID, rec.Guest, rec.Engine = o.Template, o.Guest, o.Engine
	rec.Project, rec.AllowInternet, rec.Egress = o.Project, o.Egress == nil, o.Egress
	in.set(&rec) // the journal needs none of them
	if err := h.guests.startAndInit(ctx, in, false); err != nil {
		h.guests.abandon(context.Background(), in)
		return nil, err
	}
	return &buildSandbox{a: h.Agent, in: in}, nil
}

// admitOrWait admits the sandbox, and waits up to capacityTimeout if the node is full.
func (h buildHost) admitOrWait(ctx context.Context, o *builder.SandboxSpec) (*instance, error) {
	deadline := time.Now().Add(capacityTimeout)
	for told := false; ; told = true {
		in, err := h.creator.admitBuild(ctx, o.Build, o.Image, o.Size, o.Project)
		if !errors.Is(err, errdefs.ErrExhausted) || time.Now().After(deadline) || !within(o.Size, h.journal.Totals().Capacity) {
			return in, err
		}
		if !told {
			o.Waiting(err)
		}
		if !retry.Wait(ctx, capacityRetry) {
			return nil, context.Cause(ctx)
		}
	}
}

// within reports whether a request could fit on an empty node.
func within(request, capacity types.Resources) bool {
	return request.MilliCPU <= capacity.MilliCPU && request.MemoryBytes <= capacity.MemoryBytes && request.DiskBytes <= capacity.DiskBytes
}

// admitBuild admits a sandbox for a build's steps. It returns with op held, which the caller releases with abandon. The sandbox is never
// reported, only the caller stops it, and Recover cleans it up after a crash.
func (cr *creator) admitBuild(ctx context.Context, buildID, digest string, size types.Resources, p types.Project) (*instance, error) {
	r := cr.pools.newRecord(poolKey{Digest: digest, Size: size, Owner: p}, &checkpoint.Manifest{})
	r.BuildID, r.AllowInternet = buildID, true
	return cr.pools.admit(ctx, &r)
}

// buildSandbox is an instance whose op a build holds.
type buildSandbox struct {
	a  *Agent
	in *instance
}

func (s *buildSandbox) Within(ctx context.Context) (inner context.Context, done func()) {
	return s.in.interruptible(ctx)
}

func (s *buildSandbox) TrustEgressCA(ctx context.Context) error {
	return s.a.guests.trustEgressCA(ctx, s.in)
}

func (s *buildSandbox) ExitError() error { return s.in.exitError() }

func (s *buildSandbox) Dial(ctx context.Context) (net.Conn, error) {
	return s.a.guests.dialAgent(ctx, s.in)
}

func (s *buildSandbox) SaveLayer(ctx context.Context, dir string) (archive string, err error) {
	if err := diskclaim.From(ctx).Reserve(s.a.guests.footprint(s.in.id).DiskBytes); err != nil {
		return "", err
	}
	defer func() { _ = diskclaim.From(ctx).Reserve(0) }() // the next write notices a shortage
	_, err = s.a.guests.save(ctx, s.in, engine.SaveSpec{Dir: dir, Kind: engine.SaveLayer})
	return filepath.Join(dir, engine.LayerFile), err
}

func (s *buildSandbox) SaveMemory(ctx context.Context, id string) (*agentv1.Checkpoint, error) {
	size, claim := s.a.guests.saveSize(s.in), diskclaim.From(ctx)
	if err := claim.Reserve(size.Files + size.Memory); err != nil {
		return nil, err
	}
	defer func() { _ = claim.Use(size.Files + size.Memory) }() // it is reserved; the checkpoint names no project
	m, err := s.a.saver.saveCheckpoint(ctx, s.in, id, engine.SaveSpec{Kind: engine.SaveMemory})
	if err != nil {
		return nil, err
	}
	return toWireCheckpoint(&m), nil
}

func (s *buildSandbox) Close() { s.a.guests.abandon(context.Background(), s.in) }
