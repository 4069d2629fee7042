package templates

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// maxTracked limits the finished builds that are tracked in memory.
const maxTracked = 1024

// Builds tracks the server's work on builds and the node of each build. It is a cache: the node of an evicted build is found again by
// querying all nodes.
type Builds struct {
	// started is signaled when ready has a task. It has capacity 1.
	started chan struct{}
	// perNode is the number of slots that each small node adds to each lane. nodes counts a large node as several, and is called under mu.
	perNode int
	nodes   func() int

	mu    sync.Mutex
	known map[string]*tracked
	// waiting has the builds without a slot, oldest first. ready has those that Run has yet to take.
	waiting, ready []task
	// placed counts the builds that were assigned to nodes.
	placed int
	// held means that no build may begin, because the daemon is about to reload.
	held bool
}

// task is a build to follow. message is set if the build still has to be prepared and sent to a node.
type task struct {
	template types.TemplateID
	build    string
	message  *agentv1.BuildRequest
	// files are the uploads to send first.
	files []string
	// substitute is the base to use if the sources are unavailable.
	substitute *types.Build
	// release unpins the task's uploads.
	release func()
	// queued means that the build must wait for a slot.
	queued bool
	// holdDisk reserves the disk of the build's sandbox in the project's quota. It is nil if that is done or unnecessary.
	holdDisk func() (release func(), err error)
	// layers are those of the source, if inspected is set and the lookup has succeeded.
	inspected bool
	layers    []*agentv1.ImageLayer
	// origin is set if the server has the credentials to repeat the pull.
	origin *types.Origin
	// onlyFor is the OnlyFor of the base.
	onlyFor types.Dedication
	// defaultMode is the DefaultMode of the build.
	defaultMode types.ImageMode
	// recipe is nil if the build cannot be started again.
	recipe *retainedRecipe
	// finish, if set, receives the result of a build that has no record.
	finish func(Build, error)
}

// tracked is the in-memory state of one build. step and serverLog describe the server's preparation, which precedes the node's work.
type tracked struct {
	node types.NodeID // empty until the node has started the build
	// template is empty for a push, and for a build of an earlier process.
	template types.TemplateID
	// started means that this process started the build, so project is set.
	started bool
	project types.Project
	active  bool
	queued  int // the build's weight while it waits for a slot
	// pull selects the lane of pulls, which never wait behind builds.
	pull      bool
	assigned  assignment
	step      string
	serverLog []wire.LogEntry
	// nodeLog and readTo are what clients have read of the current run. See build_log.go.
	nodeLog []wire.LogEntry
	readTo  int
	cancel  context.CancelFunc // cancels the preparation
	// releaseDisk releases the quota reserved for the build's sandbox. It may be nil.
	releaseDisk func()
	// recipe and offeredAt let identical builds find this one.
	recipe    recipeKey
	offeredAt time.Time
}

func newBuilds(perNode int, nodes func() int) *Builds {
	return &Builds{started: make(chan struct{}, 1), perNode: perNode, nodes: nodes, known: make(map[string]*tracked)}
}

// begin records that a project starts a build. If it reports true, the caller must enqueue the build. A weight of 0 cannot wait.
// Errors: ErrConflict if it is running already, ErrExhausted, ErrUnavailable during a reload.
func (b *Builds) begin(id string, of types.Project, template types.TemplateID, weight int, pull bool) (bool, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if t := b.known[id]; t != nil && t.active {
		return false, errdefs.Conflictf("build %s is %s; request a new build", id, types.BuildBuilding)
	}
	if b.held {
		return false, errdefs.Unavailablef("the daemon is reloading; retry")
	}
	queued, err := b.admit(of, weight, pull)
	if err != nil {
		return false, err
	}
	t := b.trackedOf(id)
	t.active, t.started, t.project, t.template, t.queued = true, true, of, template, queued
	t.pull, t.node, t.assigned = pull, "", assignment{}
	return queued > 0, nil
}

// end records that a build is no longer running.
func (b *Builds) end(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if t := b.known[id]; t != nil && t.active {
		t.active, t.cancel = false, nil
		t.release()
	}
	b.promote()
}

// release ends the build's disk reservation. It may be called more than once.
func (t tracked) release() {
	if t.releaseDisk != nil {
		t.releaseDisk()
	}
}

// trackedOf requires mu.
func (b *Builds) trackedOf(id string) *tracked {
	if t := b.known[id]; t != nil {
		return t
	}
	if len(b.known) >= maxTracked+2*b.limit()+len(b.waiting) {
		maps.DeleteFunc(b.known, func(_ string, t *tracked) bool { return !t.active })
	}
	t := &tracked{}
	b.known[id] = t
	return t
}

// get returns the state of a build, or the zero value if it is not tracked.
func (b *Builds) get(id string) tracked {
	b.mu.Lock()
	defer b.mu.Unlock()
	if t := b.known[id]; t != nil {
		return *t
	}
	return tracked{}
}

// set records the node of a build.
func (b *Builds) set(id string, node types.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.trackedOf(id).node = node
}

// onCancel sets the function that cancels a build's preparation, and calls it if the build has ended.
func (b *Builds) onCancel(id string, cancel context.CancelFunc) {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := b.trackedOf(id)
	if t.cancel = cancel; !t.active {
		cancel()
	}
}

// log sets the current step and appends lines to the server's part of a build's log.
func (b *Builds) log(id, step string, lines ...wire.LogEntry) {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := b.trackedOf(id)
	t.step = step
	t.serverLog = append(slices.Clip(t.serverLog), lines...) // copy, because readers share the old slice
}

func logEntry(level, message string) wire.LogEntry {
	return wire.LogEntry{Time: time.Now().UTC(), Level: level, Logger: "build", Message: message}
}

// preparing reports whether the build has not reached a node yet.
func (t tracked) preparing() bool { return t.active && t.node == "" }

// CountOnNode returns the number of builds running on a node.
func (b *Builds) CountOnNode(node types.NodeID) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := 0
	for _, t := range b.known {
		if t.active && cmp.Or(t.node, t.assigned.node) == node {
			n++
		}
	}
	return n
}

// Hold makes new builds fail with ErrUnavailable until Release, and reports whether it did. It does nothing while a build has yet to reach a
// node, or while busy returns true. busy must not block.
func (b *Builds) Hold(busy func() bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, t := range b.known {
		if t.preparing() {
			return false
		}
	}
	b.held = !busy()
	return b.held
}

// Release undoes Hold.
func (b *Builds) Release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.held = false
}
