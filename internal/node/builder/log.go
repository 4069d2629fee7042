package builder

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/store"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Names of the stages before and after the numbered steps.
const (
	stepBase     = "base"
	stepFinalize = "finalize"
)

// maxLogText limits the length of a log line.
const maxLogText = 8 << 10

// buildResult is the result of a build.
type buildResult struct {
	image      store.Image
	config     *agentv1.ImageConfig
	guest      types.GuestSettings
	checkpoint *agentv1.Checkpoint // nil without a start command
	engine     types.Engine        // the engine that started the template's processes
	start      string
	ready      string
	size       types.Resources
	done       string // the final log message
	// origin and originTools are those of GetBuildResponse.
	origin      string
	originTools bool
}

// stepError records the step at which a build failed. Its text is that of the wrapped error.
type stepError struct {
	step string
	err  error
}

func (e *stepError) Error() string { return e.err.Error() }
func (e *stepError) Unwrap() error { return e.err }

// failedAt attaches a step to err, unless err is nil or already has one.
func failedAt(step string, err error) error {
	if err == nil || step == "" || stepOf(err) != "" {
		return err
	}
	return &stepError{step: step, err: err}
}

func stepOf(err error) string {
	if at, ok := errors.AsType[*stepError](err); ok {
		return at.step
	}
	return ""
}

// build is the state of one build. mu guards the fields below it.
type build struct {
	id       string
	template types.TemplateID
	done     chan struct{} // closed when the build has finished
	slot     slot          // only the build's goroutine uses it
	shared   atomic.Bool   // one of the cluster's own builds, which the server repeats

	mu       sync.Mutex
	changed  chan struct{} // closed and replaced with each change
	cancel   context.CancelCauseFunc
	state    agentv1.BuildState
	at       string // the stage: "base", a step's number or "finalize"
	step     string // shown to users
	progress float64
	from, to float64 // the current stage's share of the total progress
	entries  []wire.LogEntry
	bytes    int
	full     bool
	err      string
	failed   string
	out      buildResult
	mask     recipe.Mask
	endedAt  time.Time
	// retryAfter is set if a rate limit has failed the build.
	retryAfter time.Duration
}

func newBuild(id string, template types.TemplateID) *build {
	return &build{
		id: id, template: template, done: make(chan struct{}), changed: make(chan struct{}), to: 1,
		state: agentv1.BuildState_BUILD_STATE_BUILDING,
	}
}

// cancelWith sets the build's cancel function, and calls it immediately if the build was already stopped.
func (b *build) cancelWith(f context.CancelCauseFunc) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.cancel != nil {
		f(errCancelled)
		return
	}
	b.cancel = f
}

// stop cancels the build. It reports false if the build has already finished.
func (b *build) stop(cause error) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.state != agentv1.BuildState_BUILD_STATE_BUILDING {
		return false
	}
	if b.cancel == nil {
		b.cancel = func(error) {} // not started yet: cancelWith will cancel it
		return true
	}
	b.cancel(cause)
	return true
}

// stage starts the next stage, which covers the given range of the total progress.
func (b *build) stage(step string, from, to float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.at, b.step, b.from, b.to, b.progress = step, step, from, to, from
	b.wakeAll()
}

// report updates the progress of a stage. It wakes waiters for a message, a new step or a change of at least 1%.
func (b *build) report(p image.Progress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	fraction := b.from + (b.to-b.from)*min(1, max(0, p.Fraction))
	if p.Step == "pull" { // a message about a retry has no fraction
		fraction = max(fraction, b.progress)
	}
	hasNew := p.Message != "" || p.Step != b.step || fraction-b.progress >= 0.01 || fraction < b.progress
	if !hasNew {
		return
	}
	b.step, b.progress = p.Step, fraction
	if p.Message != "" {
		b.line("info", b.at, p.Message)
	}
	b.wakeAll()
}

// info adds a message from the builder to the log.
func (b *build) info(step, message string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.line("info", step, message)
	b.wakeAll()
}

// infoLines adds several lines.
func (b *build) infoLines(step string, messages []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range messages {
		b.line("info", step, m)
	}
	b.wakeAll()
}

// output adds a line that a process in a sandbox wrote.
func (b *build) output(level, step, message string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.line(level, step, message)
	b.wakeAll()
}

// line adds a line to the log, unless the log is full.
//
// Preconditions: b.mu is held.
func (b *build) line(level, step, message string) {
	if b.full {
		return
	}
	if len(b.entries) >= maxBuildEntries-1 || b.bytes > maxBuildBytes {
		b.full = true
		level, message = "warn", "the log is full: further lines are dropped"
	}
	b.last(level, step, message)
}

// last adds a line even if the log is full.
//
// Preconditions: b.mu is held.
func (b *build) last(level, step, message string) {
	message = wire.Clip(b.mask.Apply(message), maxLogText)
	e := wire.LogEntry{Time: time.Now().UTC().Round(0), Level: level, Logger: "build", Message: message}
	if step != "" {
		e.Fields = map[string]string{"step": step}
	}
	b.bytes += len(message)
	b.entries = append(b.entries, e)
}

// wakeAll wakes all waiters.
//
// Preconditions: b.mu is held.
func (b *build) wakeAll() {
	close(b.changed)
	b.changed = make(chan struct{})
}

func (b *build) finish(out buildResult, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil {
		b.state, b.err, b.failed = agentv1.BuildState_BUILD_STATE_FAILED, b.mask.Apply(err.Error()), stepOf(err)
		b.retryAfter = errdefs.RetryAfter(err)
		b.last("error", b.failed, "build failed: "+err.Error())
	} else {
		b.state, b.out, b.progress = agentv1.BuildState_BUILD_STATE_READY, out, 1
		b.last("info", stepFinalize, out.done)
	}
	b.endedAt = time.Now()
	b.wakeAll()
	close(b.done)
}

// footprint returns the approximate memory of the log, and when the build finished. The time is zero while it runs.
func (b *build) footprint() (int, time.Time) {
	const entryBytes = 400
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.bytes + entryBytes*(1+len(b.entries)), b.endedAt
}

// since returns the build's state with up to limit log entries from an offset on. A limit of 0 means all. It also reports whether there is
// anything new, and returns a channel that is closed at the next change.
func (b *build) since(from, limit int) (resp *agentv1.GetBuildResponse, hasNew bool, changed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	from = min(from, len(b.entries))
	to := len(b.entries)
	if limit > 0 {
		to = min(to, from+limit)
	}
	resp = &agentv1.GetBuildResponse{
		State: b.state, Step: b.step, Progress: b.progress, Entries: wire.LogToWire(b.entries[from:to]), Error: b.err,
		FailedStep: b.failed, ImageDigest: b.out.image.Digest, ImageBytes: b.out.image.Bytes, Source: b.out.config.GetSource(),
		Checkpoint: b.out.checkpoint, EntriesTotal: int32(len(b.entries)), //nolint:gosec // bounded far below 2^31
	}
	if b.state == agentv1.BuildState_BUILD_STATE_READY {
		resp.Config, resp.Engine = b.out.config, string(b.out.engine)
		if resp.Layers = layersOf(&b.out.image); b.out.image.Added > 0 { // older records lack it
			resp.AddedBytes = new(b.out.image.Added)
		}
		resp.Origin, resp.OriginTools = b.out.origin, b.out.originTools
		resp.Guest = wire.GuestToWire(b.out.guest)
		resp.StartCommand, resp.ReadyCommand = b.out.start, b.out.ready
		resp.Resources = wire.ResourcesToWire(b.out.size)
	}
	if b.retryAfter > 0 {
		resp.RetryAfter = durationpb.New(b.retryAfter)
	}
	return resp, from < len(b.entries) || b.state != agentv1.BuildState_BUILD_STATE_BUILDING, b.changed
}

// templateReady returns the final message of a successful build.
func templateReady(im *store.Image) string {
	return fmt.Sprintf("the template is ready: %d MiB", im.Bytes>>20)
}
