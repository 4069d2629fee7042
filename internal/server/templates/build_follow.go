package templates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Build is the status of a build.
type Build struct {
	ID         string
	TemplateID types.TemplateID
	State      string
	Step       string
	Progress   float64
	// Entries are the log entries from the requested offset on. Total is the length of the whole log.
	Entries    []wire.LogEntry
	Total      int
	Error      string
	FailedStep string
	// Result is the output of a build that is ready.
	Result types.Build

	node types.NodeID
	// checkpoint is the ID of the build's checkpoint, if any.
	checkpoint string
}

func (b Build) ended() bool { return b.State == types.BuildReady || b.State == types.BuildFailed }

const (
	followWait = 10 * time.Second
	retryAfter = time.Second
	// buildDeadline limits the time from start to finish, and announceDeadline the time from announcement to start.
	buildDeadline    = 4 * time.Hour
	announceDeadline = 2 * time.Hour
	// silenceDeadline is how long a build's node may be unreachable.
	silenceDeadline = time.Minute
	sweepInterval   = time.Minute
)

// BuildQuery selects a build and a part of its log.
type BuildQuery struct {
	ID     string
	Offset int32
	// Limit is the maximum number of log entries. 0 means all.
	Limit int32
	// Wait is how long to wait if there are no new entries.
	Wait time.Duration
}

// GetBuild returns a build with its log from the offset on. Once it returns a ready build, sandboxes can start from it. If the node no
// longer has the build, the result comes from the record and lacks the node's log. Errors: ErrNotFound.
func (bd *builder) GetBuild(ctx context.Context, q BuildQuery) (Build, error) {
	if err := bd.checkVisible(ctx, q.ID); err != nil {
		return Build{}, err
	}
	q.ID = bd.runningID(ctx, q.ID)
	known := bd.Builds.get(q.ID)
	if known.preparing() && int(q.Offset) >= len(known.serverLog) && q.Wait > 0 {
		retry.Wait(ctx, min(q.Wait, retryAfter))
		known = bd.Builds.get(q.ID)
	}
	entries := page(known.serverLog, q.Offset, q.Limit)
	if known.preparing() {
		return Build{
			ID: q.ID, State: types.BuildBuilding, Step: known.step, Entries: entries, Total: len(known.serverLog),
		}, nil
	}
	req := &agentv1.GetBuildRequest{BuildId: q.ID, Offset: max(0, q.Offset-int32(len(known.serverLog)))} //nolint:gosec // a few lines
	if len(entries) == 0 {
		req.Wait = durationpb.New(q.Wait)
	}
	if q.Limit > 0 {
		req.Limit = max(1, q.Limit-int32(len(entries))) //nolint:gosec // at most the limit
	}
	b, err := bd.queryNodes(ctx, req)
	if err == nil {
		b.Entries = append(slices.Clip(entries), b.Entries...)
		if q.Limit > 0 {
			b.Entries = b.Entries[:min(len(b.Entries), int(q.Limit))]
		}
		b.Total += len(known.serverLog)
		if b.ended() {
			err = errors.Join(bd.finishBuild(ctx, b), bd.completeBuild(ctx, &b))
		} else {
			bd.Builds.recordRead(q.ID, int(q.Offset), b.Entries)
		}
		return b, err
	}
	if !errors.Is(err, errdefs.ErrNotFound) && !errors.Is(err, errdefs.ErrUnavailable) {
		return Build{}, err
	}
	record, recordErr := bd.recordedBuild(ctx, q.ID)
	record.Entries, record.Total = entries, len(known.serverLog)
	if recordErr == nil && !record.ended() { // follow starts it again, or fails it
		bd.Builds.recordRead(q.ID, int(q.Offset), nil)
		retry.Wait(ctx, min(q.Wait, retryAfter))
		record.Total = max(record.Total, int(q.Offset))
	}
	return record, recordErr
}

// runningID returns the ID under which a build runs. It differs if the build was merged into another.
func (bd *builder) runningID(ctx context.Context, id string) string {
	if known := bd.Builds.get(id); known.started || known.node != "" {
		return id
	}
	_, b, _ := bd.findBuild(ctx, id) // the caller reports a missing build
	return cmp.Or(b.ID, id)
}

// page returns the requested part of a log.
func page(all []wire.LogEntry, offset, limit int32) []wire.LogEntry {
	all = all[min(max(0, int(offset)), len(all)):]
	if limit > 0 {
		all = all[:min(len(all), int(limit))]
	}
	return all
}

// queryNodes gets a build from its node, or tries all nodes if that is unknown.
// Errors: ErrNotFound if no node has it, ErrUnavailable if a node that may have it is unreachable.
func (bd *builder) queryNodes(ctx context.Context, req *agentv1.GetBuildRequest) (Build, error) {
	candidates := []types.NodeID{bd.Builds.get(req.GetBuildId()).node}
	if candidates[0] == "" {
		var err error
		if candidates, err = bd.mayHaveBuilt(ctx, req.GetBuildId()); err != nil {
			return Build{}, err
		}
	}
	missing := noBuild(req.GetBuildId())
	for _, node := range candidates {
		b, err := bd.buildAt(ctx, node, req)
		switch {
		case err == nil:
			bd.Builds.set(req.GetBuildId(), node)
			return b, nil
		case errors.Is(err, errdefs.ErrUnavailable):
			missing = err
		case !errors.Is(err, errdefs.ErrNotFound):
			return Build{}, err
		}
	}
	return Build{}, missing
}

// recordedBuild returns the status of a build from its record alone.
func (bd *builder) recordedBuild(ctx context.Context, id string) (Build, error) {
	t, b, err := bd.findBuild(ctx, id)
	if err != nil {
		return Build{}, err
	}
	return Build{ID: id, TemplateID: t.ID, State: b.State, Error: b.Error, FailedStep: b.FailedStep, Result: b}, nil
}

// checkVisible hides the builds of other projects. Errors: ErrNotFound.
func (bd *builder) checkVisible(ctx context.Context, id string) error {
	scope := types.ScopeOf(ctx)
	if !scope.SingleProject() {
		return nil
	}
	if known := bd.Builds.get(id); known.started {
		if scope.Sees(known.project) {
			return nil
		}
		return noBuild(id)
	}
	_, _, err := bd.findBuild(ctx, id)
	if errors.Is(err, errdefs.ErrNotFound) && scope.Unconfined() {
		return nil // it may be a push from an earlier process, which has no record
	}
	return err
}

func noBuild(id string) error { return errdefs.NotFoundf("build %.80q was not found", id) }

// findBuild returns a build's record and its template, if they are in the request's scope.
func (bd *builder) findBuild(ctx context.Context, id string) (types.Template, types.Build, error) {
	if known := bd.Builds.get(id).template; known != "" {
		t, err := bd.Records.Template(ctx, string(known))
		if b, ok := t.Result(id); err == nil && ok && types.ScopeOf(ctx).Sees(t.Project) {
			return t, b, nil
		}
	}
	all, err := bd.Select(ctx, Using(id), withAlias(id))
	if err != nil {
		return types.Template{}, types.Build{}, fmt.Errorf("find build %.80q: %w", id, err)
	}
	for _, t := range all {
		if b, ok := t.Result(id); ok && types.ScopeOf(ctx).Sees(t.Project) {
			return t, b, nil
		}
	}
	return types.Template{}, types.Build{}, noBuild(id)
}

func (bd *builder) buildAt(ctx context.Context, node types.NodeID, req *agentv1.GetBuildRequest) (Build, error) {
	agent, err := bd.cluster.Agent(node)
	if err != nil {
		return Build{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, bd.cluster.Limits.CallDeadline+req.GetWait().AsDuration())
	defer cancel()
	w, err := agent.GetBuild(ctx, req)
	if err != nil {
		return Build{}, wire.FromNode(node, err)
	}
	if w.GetState() == agentv1.BuildState_BUILD_STATE_FAILED && bd.cluster.Nodes.IsRestarting(node) { // its shutdown cancels all builds
		return Build{}, errdefs.Unavailablef("node %s is restarting", bd.cluster.Nodes.NameOf(node))
	}
	id := req.GetBuildId()
	b := Build{
		ID: id, node: node, State: types.BuildBuilding, Step: w.GetStep(), Progress: w.GetProgress(),
		Entries: wire.LogFromWire(w.GetEntries()), Total: int(w.GetEntriesTotal()), Error: w.GetError(), FailedStep: w.GetFailedStep(),
	}
	switch w.GetState() {
	case agentv1.BuildState_BUILD_STATE_READY:
		b.State = types.BuildReady
		b.Result = types.Build{
			ID: id, ImageDigest: w.GetImageDigest(), ImageBytes: w.GetImageBytes(), Source: w.GetSource(), Guest: wire.GuestFromWire(w.GetGuest()), Config: wire.ConfigFromWire(w.GetConfig()),
			StartCommand: w.GetStartCommand(), ReadyCommand: w.GetReadyCommand(), Resources: wire.ResourcesFromWire(w.GetResources()),
			Engine: types.Engine(w.GetEngine()), AddedBytes: w.AddedBytes, Parts: partsOf(w), OnlyFor: bd.cluster.Nodes.RecordOf(node).Reach(),
			AgentLevel: bd.cluster.Nodes.RecordOf(node).Level,
		}
		if source, err := imagename.Parse(w.GetOrigin()); err == nil && source.Pinned() {
			b.Result.Origin = &types.Origin{Source: source.String(), Tools: w.GetOriginTools()}
		}
		if p := w.GetCheckpoint(); p != nil {
			b.Result.Checkpoint, b.Result.CheckpointBytes, b.checkpoint = wire.CheckpointKind(p.GetKind()), p.GetBytes(), p.GetId()
			b.Result.MadeOn = bd.cluster.Nodes.Compatibility(node)
		}
	case agentv1.BuildState_BUILD_STATE_FAILED:
		if b.State = types.BuildFailed; w.GetRetryAfter() != nil {
			b.Result.RetryAt = time.Now().UTC().Add(w.GetRetryAfter().AsDuration())
		}
	case agentv1.BuildState_BUILD_STATE_BUILDING, agentv1.BuildState_BUILD_STATE_UNSPECIFIED:
	}
	return b, nil
}

// completeBuild overlays a node's response with the build's record. A push has no record.
func (bd *builder) completeBuild(ctx context.Context, b *Build) error {
	t, record, err := bd.findBuild(ctx, b.ID)
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	if err == nil {
		b.TemplateID, b.State, b.Error, b.FailedStep, b.Result = t.ID, record.State, record.Error, record.FailedStep, record
	}
	return err
}

// errDone aborts an update that another goroutine has already applied.
var errDone = errors.New("already done")

// finishBuild records the result of a build in its template. It is idempotent.
func (bd *builder) finishBuild(ctx context.Context, b Build) error {
	t, old, err := bd.findBuild(ctx, b.ID)
	if errors.Is(err, errdefs.ErrNotFound) || err == nil && ended(old) {
		bd.Builds.end(b.ID)
		return nil // includes a push, and a template that was deleted
	}
	if err != nil {
		return err
	}
	if err := checkResult(&b); err != nil {
		b.State, b.Error = types.BuildFailed, err.Error()
	}
	if b.State == types.BuildReady { // before the record makes the build usable
		bd.cluster.Images.Set(b.node, b.Result.ImageDigest, true)
		bd.cluster.Images.Set(b.node, b.checkpoint, true)
	}
	t, err = bd.recordResult(ctx, t.ID, &b)
	if err != nil && !errors.Is(err, errDone) && !errors.Is(err, errdefs.ErrNotFound) {
		return fmt.Errorf("record the result of build %s: %w", b.ID, err)
	}
	bd.Builds.end(b.ID)
	if err != nil {
		return nil //nolint:nilerr // another goroutine recorded the result
	}
	bd.cluster.Emit(ctx, buildEvent(t, b))
	return nil
}

// recordResult records the result of a build. If the result does not fit the project's quota or the template, the build fails and the result is deleted.
func (bd *builder) recordResult(ctx context.Context, id types.TemplateID, b *Build) (types.Template, error) {
	bd.Builds.get(b.ID).release() // the result replaces the build's sandbox in the quota
	record := func(t *types.Template) error { return recordEnd(t, *b, time.Now().UTC()) }
	t, err := bd.changeTemplate(ctx, id, record)
	if !errors.Is(err, errdefs.ErrExhausted) {
		return t, err
	}
	b.State, b.Error = types.BuildFailed, err.Error()
	if t, err = bd.changeTemplate(ctx, id, record); err == nil {
		bd.freeBuilds(ctx, id, []types.Build{b.Result})
	}
	return t, err
}

func ended(b types.Build) bool {
	return b.State == types.BuildReady || b.State == types.BuildFailed
}

// maxGuestBytes limits the environment of a template, which is stored in its record.
const maxGuestBytes = 32 << 10

// checkResult rejects a result that is too large to record or that sandboxes cannot start from.
func checkResult(b *Build) error {
	size := 0
	for k, v := range b.Result.Guest.Env {
		size += len(k) + len(v)
	}
	switch {
	case b.State != types.BuildReady:
		return nil
	case size > maxGuestBytes:
		return fmt.Errorf("the template's environment has %d bytes: the limit is %s", size, types.FormatBytes(maxGuestBytes))
	case b.checkpoint != "" && b.checkpoint != b.ID:
		return fmt.Errorf("node %s saved the build as checkpoint %q, expected %q", b.node, b.checkpoint, b.ID)
	}
	return nil
}

// recordEnd writes the result of a build into its record, and assigns the tags of a ready build.
func recordEnd(t *types.Template, end Build, now time.Time) error {
	var tags []string
	err := changeBuild(t, end.ID, func(b *types.Build) error {
		if ended(*b) {
			return errDone
		}
		b.State, b.Error, b.FailedStep, b.FinishedAt = end.State, end.Error, end.FailedStep, now
		b.RetryAt, b.Origin = end.Result.RetryAt, originOf(b, &end)
		if end.State == types.BuildReady {
			b.ImageDigest, b.ImageBytes, b.Source, b.Guest = end.Result.ImageDigest, end.Result.ImageBytes, end.Result.Source, end.Result.Guest
			b.Config, b.Engine, b.AddedBytes, b.Parts = end.Result.Config, end.Result.Engine, end.Result.AddedBytes, end.Result.Parts
			b.Checkpoint, b.CheckpointBytes, b.MadeOn = end.Result.Checkpoint, end.Result.CheckpointBytes, end.Result.MadeOn
			b.OnlyFor, _ = end.Result.OnlyFor.Narrow(b.OnlyFor)
			b.AgentLevel = end.Result.AgentLevel
			b.StartCommand = cmp.Or(end.Result.StartCommand, b.StartCommand)
			b.ReadyCommand = cmp.Or(end.Result.ReadyCommand, b.ReadyCommand)
			b.Resources = cluster.OrElse(end.Result.Resources, b.Resources)
			tags = b.Tags
		}
		return nil
	})
	if err != nil {
		return err
	}
	t.UpdatedAt = now
	claimTags(t, end.ID, tags, now)
	return nil
}

// claimTags points tags to a build, except those of a build that was requested later. Of two concurrent builds, the later request wins.
func claimTags(t *types.Template, id string, tags []string, now time.Time) {
	this, _ := t.Build(id)
	for _, tag := range tags {
		if other, found := t.Tagged(tag); !found || !requestTime(&other, tag).After(requestTime(&this, tag)) {
			setTag(t, tag, id, now)
		}
	}
}

func setTag(t *types.Template, tag, build string, now time.Time) {
	if t.Tags == nil {
		t.Tags = make(map[string]types.Tag)
	}
	const maxHistory = 100
	if old, moved := t.Tags[tag]; moved && old.BuildID != build {
		t.TagHistory = append([]types.TagAssignment{{Tag: old, Name: tag}}, t.TagHistory[:min(len(t.TagHistory), maxHistory-1)]...)
	}
	t.Tags[tag] = types.Tag{BuildID: build, At: now}
}

func buildEvent(t types.Template, b Build) cluster.Event {
	e := cluster.Event{Type: "template_built", Project: t.Project, Fields: map[string]string{"template_id": string(t.ID), "build_id": b.ID}}
	e.Message = fmt.Sprintf("template %s built from %s", NameFor(t, string(t.ID)), b.Result.Source)
	if b.State == types.BuildFailed {
		e.Type = "template_build_failed"
		e.Message = fmt.Sprintf("build of template %s failed: %s", NameFor(t, string(t.ID)), b.Error)
	}
	return e
}
