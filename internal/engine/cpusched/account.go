package cpusched

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

const milliPerCPU = 1000

// clock is the virtual time of one level of fair queuing. A member's vtime is the CPU time that it has used, divided by its weight.
type clock struct {
	// floor is the least vtime in the queue. A member's debt is how far it is ahead of that.
	floor time.Duration
	// now is where new members start. It follows the mean use, so that a stream of new members cannot hold the floor back.
	now time.Duration
}

// advance moves the clock by the mean use of its members. least is the least vtime in the queue.
func (c *clock) advance(by, least, maxGap time.Duration) {
	c.floor = max(c.floor, least)
	c.now = min(max(c.now+by, c.floor), c.floor+maxGap)
}

// project is the account of a project.
type project struct {
	name    string
	members int
	vtime   time.Duration
	clock   clock // of its guests
	// yields means that its guests get lower weights, so that another project can catch up. See chooseYielding.
	yields bool
	tally
}

// tally describes a project during one tick.
type tally struct {
	queue []*guest
	// used is the CPU time that counts against its guests, and total all that counts against the project.
	used, total time.Duration
	// milliCPU is the weight of the guests that want a CPU, and slots is how many CPUs their turns occupy.
	milliCPU int64
	slots    int
	// latest is the greatest vtime of its guests.
	latest time.Duration
}

// state is a guest's place in the queue.
type state uint8

const (
	// unqueued guests are idle, or use so little that they run immediately.
	unqueued state = iota
	waiting
	// running guests have a turn.
	running
)

// guest is the account of a cgroup.
type guest struct {
	id         types.SandboxID
	project    *project
	milliCPU   int64
	takesTurns bool
	exists     bool
	vtime      time.Duration
	// operations counts the open operations, and stopped those of them in which no code of the tenant runs.
	operations, stopped int
	// overhead is what the stopped phases of the open operations would have added to vtime.
	overhead time.Duration
	incarnation
}

// incarnation is the part of a guest that ends with its cgroup.
type incarnation struct {
	number int
	// written is the weight that the cgroup has, or 0 for its own.
	written int64
	// reading is the cgroup's CPU time at readAt.
	reading time.Duration
	readAt  time.Time
	// waited is the time that it has waited. unconfirmed is a wait that counts only if the guest turns out to have work.
	waited, unconfirmed time.Duration
	position
}

// position is the part of a guest that ends when the node is no longer contended.
type position struct {
	state state
	// since is when it entered the state, and turn is the kind of its turn while it is running.
	since time.Time
	turn  turnKind
	// burst is a leaky bucket of the CPU time that it has used without a turn.
	burst time.Duration
	// recent is the part of that since the last check, without the leak.
	recent time.Duration
	// busy means that it still had work at the end of its last turn.
	busy bool
	// quiet counts the consecutive ticks in which it had the high weight and hardly used it.
	quiet int
	// load is the number of CPUs that it uses during a turn.
	load float64
	// share is the number of CPUs that it is entitled to, as of the last check.
	share float64
	// request is the CPU time that it may still use ahead of the queue, for a client's last request.
	request time.Duration
}

func (g *guest) beginOperation(phase engine.Phase) {
	if g.operations++; phase == engine.GuestStopped {
		g.stopped++
	}
}

func (g *guest) endOperation(phase engine.Phase) {
	if g.operations--; phase == engine.GuestStopped {
		g.stopped--
	}
	if g.operations == 0 {
		if g.overhead > 0 { // the burst was the operation's, and the first command should not wait for it
			g.burst, g.busy = 0, false
		}
		g.overhead = 0
	}
}

// debt returns how far the guest is ahead of the others in its project, in CPU time per vCPU.
func (g *guest) debt() time.Duration { return g.vtime - g.project.clock.floor }

// lead returns how far the guest is ahead of its project's mean. Unlike the debt, it shrinks steadily during a round of turns.
func (g *guest) lead() time.Duration { return g.vtime - g.project.clock.now }

// rank orders a project's queue.
func (g *guest) rank() time.Duration { return g.vtime + g.overhead }

// charge books CPU time.
func (g *guest) charge(used time.Duration) {
	weighted := used * milliPerCPU / time.Duration(g.milliCPU)
	g.project.total, g.request = g.project.total+used, max(0, g.request-used)
	if g.stopped > 0 {
		g.overhead += weighted
		return
	}
	g.vtime += weighted
	g.project.used += used
}

// wantsCPU reports whether the guest counts when the CPUs are divided.
func (g *guest) wantsCPU() bool { return g.state != unqueued || g.burst > noticeable }

// slots returns how many CPUs the guest's turn occupies.
func (g *guest) slots() int { return max(1, int(g.load+0.5)) }
