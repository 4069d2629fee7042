package agent

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// instance is the in-memory state of one sandbox on this node.
type instance struct {
	id types.SandboxID
	// op has capacity 1. It is the lock that an operation holds while it changes the sandbox.
	op chan struct{}
	// guardedGeneration is the generation at which a server last guarded the sandbox. Its replicas are valid only for that one.
	guardedGeneration atomic.Int64
	// nextPoint is the ID of the recovery point that is being saved. op guards it.
	nextPoint string
	// wasFrozen means that the sandbox was frozen when its last pause started. op guards it.
	wasFrozen bool

	mu          sync.Mutex
	operation   opKind         // holds op; empty if op is free
	rec         journal.Record // as last written to the journal
	conns       map[trackedConn]struct{}
	closed      bool             // no new connections: the sandbox is stopping or has stopped
	everClosed  bool             // closed has been set in this process
	exit        *engine.Exit     // set when the guest has exited on its own
	incarnation int              // numbers the sandbox's guests; watchers of earlier guests are ignored
	dirty       bool             // it is paused or migrating, and its guest or network may still exist
	resident    *journal.Network // the network of a paused sandbox's frozen guest; nil if there is none
	// launchedAt is when this process started the guest, or zero. Any other may run an older release, which a pause and resume must replace.
	launchedAt time.Time
	// connClosed, of capacity 1, is signaled when a connection closes during opDrain.
	connClosed chan struct{}
	resume     resumeAttempt
	expireNow  bool              // a caller has requested immediate expiry
	usedAt     time.Time         // when a connection last opened or closed; initially when the instance was created
	busyUntil  time.Time         // overlay traffic keeps the sandbox active until then
	cancel     func(cause error) // cancels the operation in flight
	guest      *guestConn        // an idle connection for the create that takes a warm sandbox
	sentInit   initBody          // the settings that a warm sandbox has received in advance
	samples    samples
	meter      meter
	retryAt    time.Time // earliest time of the next cleanup attempt
	tries      int
	points     pointSchedule
}

func newInstance(r *journal.Record) *instance {
	return &instance{id: r.ID, op: make(chan struct{}, 1), rec: *r, connClosed: make(chan struct{}, 1), usedAt: now(), meter: meter{Measured: r.Measured}}
}

// saveTimeout returns the timeout of an operation that saves or restores the sandbox. It is at least base.
func (in *instance) saveTimeout(base time.Duration) time.Duration {
	return in.record().Resources.SaveTimeout(base)
}

func (in *instance) record() journal.Record {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.rec
}

func (in *instance) set(r *journal.Record) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.rec = *r
}

// setNetwork sets the network in memory only. The journal does not need it until the sandbox is usable.
func (in *instance) setNetwork(n journal.Network) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.rec.Network = n
}

// interruptible returns a context that is canceled when the guest exits or interrupt is called.
func (in *instance) interruptible(ctx context.Context) (inner context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	in.mu.Lock()
	defer in.mu.Unlock()
	in.cancel = cancel
	if in.exit != nil {
		cancel(errdefs.Unavailablef("sandbox %s stopped", in.id))
	}
	return ctx, func() {
		cancel(nil)
		in.mu.Lock()
		defer in.mu.Unlock()
		in.cancel = nil
	}
}

// exitError returns why the guest has exited, or nil if it is not known to have.
func (in *instance) exitError() error {
	if in.alive() {
		return nil
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.exit == nil {
		return errdefs.Unavailablef("sandbox %s is being stopped", in.id)
	}
	if in.exit.Crashed {
		return errdefs.Crashed(in.exit.Reason)
	}
	return errdefs.Unavailablef("sandbox %s stopped: %s", in.id, exitReason(in.exit, in.rec.Resources))
}

// orCrash replaces the error of a start if the engine has crashed, which is its cause.
func (in *instance) orCrash(err error) error {
	if exit := in.exitError(); err != nil && errors.Is(exit, errdefs.ErrCrashed) {
		return exit
	}
	return err
}

// interrupt cancels the operation in flight, if there is one.
func (in *instance) interrupt(cause error) {
	in.mu.Lock()
	f := in.cancel
	in.mu.Unlock()
	if f != nil {
		f(cause)
	}
}

// markExited records that a guest has exited, closes its connections and cancels the operation in flight. It reports false if that guest is no
// longer the sandbox's current one.
func (in *instance) markExited(incarnation int, x engine.Exit, reason string) bool {
	in.mu.Lock()
	if in.incarnation != incarnation {
		in.mu.Unlock()
		return false
	}
	in.exit = &x
	in.mu.Unlock()
	in.closeConns()
	in.interrupt(errdefs.Unavailablef("sandbox %s stopped: %s", in.id, reason))
	return true
}

// nextIncarnation starts a new incarnation. Events of the previous guest are ignored from now on, and connections are accepted again once the state
// is running.
func (in *instance) nextIncarnation() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.incarnation++
	in.exit, in.closed, in.resident = nil, false, nil
}

// currentIncarnation returns the number of the current guest.
func (in *instance) currentIncarnation() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.incarnation
}

// inTransition reports whether an operation is in flight that a kill can interrupt.
func (in *instance) inTransition() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.operation == opDrain || in.operation == opRecoveryPoint || in.rec.State == types.StatePausing || in.rec.State == types.StateResuming
}

// alive reports whether the guest is not known to have exited.
func (in *instance) alive() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.exit == nil && !in.closed
}

// starved reports whether the guest's first process was killed for a reason other than OOM. gVisor kills a process that gets no CPU time
// for 30 s, and the start should then be retried.
func (in *instance) starved() bool {
	const killed = 128 + int(unix.SIGKILL)
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.exit != nil && in.exit.Code == killed && !in.exit.OOM
}

// keepGuest stores a connection for the create that takes a warm sandbox. takeGuest removes and returns it.
func (in *instance) keepGuest(g *guestConn) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.guest = g
}

func (in *instance) takeGuest() *guestConn {
	in.mu.Lock()
	defer in.mu.Unlock()
	g := in.guest
	in.guest = nil
	return g
}

// setSentInit records the settings that the guest agent has received. takeSentInit returns them once.
func (in *instance) setSentInit(b *initBody) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.sentInit = *b
}

func (in *instance) takeSentInit() initBody {
	in.mu.Lock()
	defer in.mu.Unlock()
	b := in.sentInit
	in.sentInit = initBody{}
	return b
}

func (in *instance) dropGuest() { in.takeGuest().close() }

// recordFailure records a failed cleanup and returns when to retry. The delay starts at 100 ms and doubles up to 30 s.
func (in *instance) recordFailure(at time.Time) time.Time {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.retryAt = at.Add(retry.After(in.tries))
	in.tries++
	return in.retryAt
}
