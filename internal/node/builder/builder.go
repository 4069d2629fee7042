package builder

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// Limits on retained builds and their logs.
const (
	maxBuilds       = 64
	maxBuildEntries = 5000
	maxBuildBytes   = 4 << 20 // of log text
	recentBuildAge  = 10 * time.Minute
	maxRecentBytes  = 64 << 20
	maxBuildWait    = time.Minute
	resultGrace     = time.Second // for the server to read a result, and its clients the end of the log
)

// Config holds the settings of a Builder.
type Config struct {
	Node types.NodeID
	// FilesDir stores uploads and temporary build files. If it is empty, uploads and steps are rejected.
	FilesDir string
	// MaxBuilds limits concurrent builds. Further builds are queued.
	MaxBuilds int
	// ProxyEnv has the default proxy variables of steps.
	ProxyEnv map[string]string
}

// Deps holds the dependencies of a Builder. All fields are required.
type Deps struct {
	Host   Host
	Images Images
	Disk   diskOwner
	// Holds is shared with the node, which does not delete pinned images.
	Holds *Holds
	// Measure is called after each build.
	Measure func(err error, began time.Time)
	Logger  *slog.Logger
}

// Builder runs the builds of one process. Builds do not survive a restart and must then be requested again.
type Builder struct {
	node    types.NodeID
	host    Host
	images  Images
	disk    diskOwner
	holds   *Holds
	files   *files
	measure func(err error, began time.Time)
	log     *slog.Logger
	// A build without steps is in pulls until it needs a sandbox.
	builds, pulls *lane

	proxyEnv map[string]string

	mu       sync.Mutex
	byID     map[string]*build
	inFlight map[*build]struct{}
	order    []string              // oldest first
	bases    map[string]cachedBase // by baseKey
	claims   map[string]stepClaim  // by claimKey
}

// New returns an idle Builder.
func New(cfg Config, d Deps) *Builder {
	return &Builder{
		node: cfg.Node, host: d.Host, images: d.Images, disk: d.Disk, holds: d.Holds, files: newFiles(cfg.FilesDir), measure: d.Measure, log: d.Logger,
		builds: newLane("builds", cfg.MaxBuilds), pulls: newLane("pulls", max(minPulls, cfg.MaxBuilds)),
		byID: map[string]*build{}, inFlight: map[*build]struct{}{}, bases: map[string]cachedBase{},
		claims: map[string]stepClaim{}, proxyEnv: cfg.ProxyEnv,
	}
}

// Recover deletes the temporary files of builds that a restart interrupted.
func (b *Builder) Recover() error { return b.files.recover() }

// begin returns the build with the ID, or a new build that the caller must run. If the ID is empty, it returns the template's build in
// progress, if there is one.
func (b *Builder) begin(template types.TemplateID, id string) (bd *build, mine bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if bd := b.byID[id]; bd != nil {
		return bd, false
	}
	if id == "" {
		for bd := range b.inFlight {
			if bd.template == template {
				return bd, false
			}
		}
		id = newBuildID()
	}
	bd = newBuild(id, template)
	b.byID[id], b.inFlight[bd] = bd, struct{}{}
	b.order = append(b.order, id)
	b.evict()
	return bd, true
}

// evict deletes the finished builds beyond the newest maxBuilds. Those that clients may still poll stay, up to maxRecentBytes.
//
// Preconditions: b.mu is held.
func (b *Builder) evict() {
	total := 0
	for i := len(b.order) - maxBuilds - 1; i >= 0; i-- {
		size, ended := b.byID[b.order[i]].footprint()
		if total += size; !ended.IsZero() && (total > maxRecentBytes || time.Since(ended) > recentBuildAge) {
			delete(b.byID, b.order[i])
			b.order = slices.Delete(b.order, i, i+1)
		}
	}
}

func (b *Builder) finished(bd *build) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.inFlight, bd)
}

// IsBuilding reports whether a restart would lose a project's build or push. That includes a result that the server may not have read.
func (b *Builder) IsBuilding() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, bd := range b.byID {
		if _, ended := bd.footprint(); !bd.shared.Load() && (ended.IsZero() || time.Since(ended) < resultGrace) {
			return true
		}
	}
	return false
}

func (b *Builder) get(id string) (*build, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	bd := b.byID[id]
	if bd == nil {
		return nil, errdefs.NotFoundf("build %.80q is unknown to this node, which may have restarted; build the template again", id)
	}
	return bd, nil
}

// newBuildID returns a random UUID, which the E2B SDKs expect as a build ID.
func newBuildID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never returns an error
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// Build starts a build, or joins the one with the same ID. Without an ID, it joins the template's build in progress.
func (b *Builder) Build(_ context.Context, req *agentv1.BuildRequest) (*agentv1.BuildResponse, error) {
	o, err := fromWireBuild(req)
	if err != nil {
		return nil, err
	}
	bd, mine := b.begin(o.template, req.GetBuildId())
	if !mine {
		return &agentv1.BuildResponse{BuildId: bd.id}, nil
	}
	bd.shared.Store(req.GetShared())
	first := b.builds
	if o.plain() {
		first = b.pulls
	}
	work := func(ctx context.Context) (buildResult, error) {
		if req.GetShared() { // all projects depend on the cluster's own templates
			return b.execute(diskclaim.Without(ctx), bd, o)
		}
		ctx, release := b.disk.WithClaim(ctx, types.ParseProject(o.cache))
		defer release()
		return b.execute(ctx, bd, o)
	}
	if err := b.startBuild(bd, first, o.cache, o.base, work); err != nil {
		return nil, err
	}
	return &agentv1.BuildResponse{BuildId: bd.id}, nil
}

// errCancelled is the cause of a canceled build. Users see its text.
var errCancelled = errors.New("cancelled")

// startBuild runs a build in the background. owner is its project. The image input, if there is one, is pinned while it waits and runs.
func (b *Builder) startBuild(bd *build, first *lane, owner, input string, work func(context.Context) (buildResult, error)) error {
	b.holds.Hold(input)
	started := b.host.Go(func(ctx context.Context) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		bd.cancelWith(cancel)
		bd.slot.owner = owner
		var out buildResult
		err := bd.enter(ctx, first)
		if err == nil {
			out, err = work(ctx)
		}
		bd.slot.release()
		b.holds.Release(input)
		b.host.Released()
		if cause := context.Cause(ctx); cause != nil && err != nil {
			err = failedAt(stepOf(err), cause)
			if !errors.Is(cause, errCancelled) {
				err = errdefs.Unavailablef("node %s is shutting down", b.node)
			}
		}
		b.finished(bd)
		bd.finish(out, err)
	})
	if started {
		return nil
	}
	b.holds.Release(input)
	err := errdefs.Unavailablef("node %s is shutting down", b.node)
	b.finished(bd)
	bd.finish(buildResult{}, err)
	return err
}

// CancelBuild cancels a build in progress and waits for its cleanup.
func (b *Builder) CancelBuild(ctx context.Context, req *agentv1.CancelBuildRequest) (*agentv1.CancelBuildResponse, error) {
	bd, err := b.get(req.GetBuildId())
	if err != nil {
		return nil, err
	}
	if !bd.stop(errCancelled) {
		return nil, errdefs.Conflictf("build %s has already finished", bd.id)
	}
	select {
	case <-bd.done:
		return &agentv1.CancelBuildResponse{}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// GetBuild returns the state of a build. If the build is in progress and has no log entries from the offset on, it long-polls for the
// requested time, up to a minute.
func (b *Builder) GetBuild(ctx context.Context, req *agentv1.GetBuildRequest) (*agentv1.GetBuildResponse, error) {
	bd, err := b.get(req.GetBuildId())
	if err != nil {
		return nil, err
	}
	from, limit := int(req.GetOffset()), int(req.GetLimit())
	if from < 0 || limit < 0 {
		return nil, errdefs.Invalidf("offset of %d and limit of %d: expected 0 or more", from, limit)
	}
	wait := req.GetWait().AsDuration()
	if wait < 0 {
		return nil, errdefs.Invalidf("wait of %v: expected 0 or more", wait)
	}
	timer := time.NewTimer(min(wait, maxBuildWait))
	defer timer.Stop()
	resp, hasNew, changed := bd.since(from, limit)
	if hasNew || req.GetWait() == nil {
		return resp, nil
	}
	select {
	case <-changed:
	case <-timer.C:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	resp, _, _ = bd.since(from, limit)
	return resp, nil
}
