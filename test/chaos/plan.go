// Package chaos injects faults into a cluster under load and checks the cluster's invariants.
//
// A run has three independent parts. The plan (plan.go) schedules faults and operations, and is a pure function of a seed. The ledger
// (ledger.go) records what the cluster has acknowledged. The check (check.go) is a pure function that compares the ledger with the state of
// the hosts. The other files execute the plan. docs/explanation/failure-handling.md describes the guarantees.
package chaos

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"
)

// Kind is the type of a fault. Every fault is reverted when it ends.
type Kind string

// The kinds of faults.
const (
	// Kill sends SIGKILL to the daemon, and restarts it when the fault ends. Its sandboxes keep running.
	Kill Kind = "kill"
	// Power kills all processes of the host, including sandboxes.
	Power Kind = "power"
	// Reboot evacuates the node with a short deadline, and then cuts the power.
	Reboot Kind = "reboot"
	// Halt sends SIGSTOP to the daemon. Freeze sends it to all processes of the host.
	Halt   Kind = "halt"
	Freeze Kind = "freeze"
	// Isolate partitions the host from all others, and Cut from Peer. Deaf drops the packets from Peer to the host.
	Isolate Kind = "isolate"
	Cut     Kind = "cut"
	Deaf    Kind = "deaf"
	// Fill fills the host's disk.
	Fill Kind = "fill"
	// Drain moves the node's sandboxes to other nodes. It is not a failure, but is scheduled like one.
	Drain Kind = "drain"
	// StepDown makes the target the leader. It is not a failure either.
	StepDown Kind = "step-down"
	// Replace kills one of several servers and deletes its state. The host then joins as a new server.
	Replace Kind = "replace"
	// Clock shifts the daemon's wall clock by Step. It can overlap with other faults on the same host.
	Clock Kind = "clock"
)

// planned reports whether a kind is an administrator's request, which can overlap with any fault.
func (k Kind) planned() bool { return k == Drain || k == StepDown }

// Fault is one injected failure. It starts At after the start of its round and lasts For.
type Fault struct {
	At     time.Duration `json:"at"`
	For    time.Duration `json:"for"`
	Kind   Kind          `json:"kind"`
	Target string        `json:"target"`
	Peer   string        `json:"peer,omitempty"`
	Step   time.Duration `json:"step,omitempty"`
}

// Verb is an operation on a slot's sandbox. If the slot is empty, a sandbox is created instead.
type Verb string

// The verbs.
const (
	// Write runs a command that appends a number to a file. Read reads the file.
	Write Verb = "write"
	Read  Verb = "read"
	// Toggle pauses a running sandbox, or resumes a paused one.
	Toggle Verb = "toggle"
	End    Verb = "kill"
	// Look queries the state of a short-lived sandbox.
	Look Verb = "look"
	// Create and Rest never appear in a plan. Create replaces any verb on an empty slot. Rest does nothing, and replaces Write and Read on
	// a paused sandbox.
	Create Verb = "create"
	Rest   Verb = "rest"
)

// Operation is a client request that starts At after the start of its round. The operations of one slot run sequentially.
type Operation struct {
	At   time.Duration `json:"at"`
	Slot int           `json:"slot"`
	Verb Verb          `json:"verb"`
}

// Round is a period of faults and load. Afterwards, the cluster is healed and checked.
type Round struct {
	Faults []Fault
	// Load has the operations of each slot, sorted by time.
	Load [][]Operation
}

// Setup has the parameters of a plan.
type Setup struct {
	// Total is the duration of fault injection. It is divided into rounds of ActiveTime.
	Total time.Duration
	// Nodes counts the hosts that run only a node. If there are several Servers, each of them runs a node too.
	Nodes, Servers int
	Slots          int
	// Clock adds clock faults. It does not affect the rest of the plan.
	Clock bool
}

const (
	// ActiveTime is the duration of fault injection in one round, excluding recovery.
	ActiveTime = 20 * time.Second
	// lanes is the maximum number of concurrent faults, excluding drains and clock faults.
	lanes = 2
	// One in briefEvery slots has short-lived sandboxes.
	briefEvery = 6
)

// card is a kind of fault with the role of its target. Faults between two hosts also have the role of the peer.
type card struct {
	kind         Kind
	target, peer string
}

func deck() []card {
	return []card{
		{Kill, "node", ""},
		{Reboot, "node", ""},
		{Kill, "server", ""},
		{Kill, "proxy", ""},
		{Power, "node", ""},
		{Halt, "node", ""},
		{Halt, "server", ""},
		{Freeze, "node", ""},
		{Isolate, "node", ""},
		{Isolate, "server", ""},
		{Cut, "node", "server"},
		{Cut, "node", "node"},
		{Cut, "node", "proxy"},
		{Deaf, "node", "server"},
		{Deaf, "server", "node"},
		{Fill, "node", ""},
		{Fill, "server", ""},
	}
}

// serverCards are the additional cards for several servers.
func serverCards() []card {
	return []card{
		{Kill, "server", ""},
		{Power, "server", ""},
		{Freeze, "server", ""},
		{Isolate, "server", ""},
		{Cut, "server", "server"},
		{Deaf, "server", "server"},
	}
}

// planner draws faults from a shuffled deck, so that all cards appear before any repeats.
type planner struct {
	rng, clockRNG, replaceRNG *rand.Rand
	setup                     Setup
	rest                      []card
	// clocks are the roles of the targets of the next clock faults.
	clocks []string
	// busy maps each host to the end of its current fault.
	busy map[string]time.Duration
}

// Make returns the plan for a seed. The same seed and setup produce the same plan.
func Make(seed uint64, s Setup) []Round {
	p := &planner{rng: rand.New(rand.NewPCG(seed, 0)), clockRNG: rand.New(rand.NewPCG(seed, 1)), replaceRNG: rand.New(rand.NewPCG(seed, 2)), setup: s} //nolint:gosec // it must be reproducible
	rounds := make([]Round, max(1, int(s.Total/ActiveTime)))
	for i := range rounds {
		rounds[i] = Round{Faults: p.faults(), Load: p.load()}
		if s.Clock {
			rounds[i].Faults = inOrder(append(rounds[i].Faults, p.steps()...))
		}
		if s.Servers > 1 && i%replaceEvery == 1 {
			rounds[i].Faults = withReplacement(rounds[i].Faults, p.replaceRNG, s)
		}
	}
	return rounds
}

// between returns a random duration in [a, b).
func (p *planner) between(a, b time.Duration) time.Duration { return between(p.rng, a, b) }

func between(rng *rand.Rand, a, b time.Duration) time.Duration {
	return a + time.Duration(rng.Int64N(int64(b-a)/int64(time.Millisecond)))*time.Millisecond
}

func inOrder(faults []Fault) []Fault {
	slices.SortStableFunc(faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	return faults
}

// steps returns clock faults that do not overlap. Most shift the clock by up to a minute, and some by hours.
func (p *planner) steps() []Fault {
	var out []Fault
	rng := p.clockRNG
	for at := between(rng, 300*time.Millisecond, 4*time.Second); ; {
		f := Fault{At: at, For: between(rng, time.Second, 10*time.Second), Kind: Clock}
		if f.At+f.For > ActiveTime {
			return out
		}
		if len(p.clocks) == 0 {
			p.clocks = []string{"node", "node", "server", "server", "proxy"}
			rng.Shuffle(len(p.clocks), func(i, j int) { p.clocks[i], p.clocks[j] = p.clocks[j], p.clocks[i] })
		}
		f.Target = p.setup.machineOf(rng, p.clocks[0])
		p.clocks = p.clocks[1:]
		f.Step = between(rng, 5*time.Second, time.Minute)
		if rng.IntN(4) == 0 {
			f.Step = between(rng, time.Hour, 6*time.Hour)
		}
		f.Step = f.Step.Truncate(time.Second) * time.Duration(1-2*rng.IntN(2))
		out = append(out, f)
		at = f.At + f.For + between(rng, 200*time.Millisecond, 2*time.Second)
	}
}

// length returns a random fault duration. Some are long enough for the server to mark a node down.
func (p *planner) length() time.Duration {
	if p.rng.IntN(3) == 0 {
		return p.between(6*time.Second, 10*time.Second)
	}
	return p.between(300*time.Millisecond, 4*time.Second)
}

func (p *planner) faults() []Fault {
	p.busy = make(map[string]time.Duration)
	var out []Fault
	free := make([]time.Duration, lanes)
	for {
		lane := slices.Index(free, slices.Min(free))
		f := p.deal(free[lane]+p.between(200*time.Millisecond, 1500*time.Millisecond), p.length())
		if f.At+f.For > ActiveTime {
			break
		}
		free[lane] = f.At + f.For
		out = append(out, f)
	}
	for at := p.between(time.Second, 6*time.Second); at < ActiveTime-6*time.Second; at += p.between(7*time.Second, 14*time.Second) {
		out = append(out, Fault{At: at, For: p.between(2*time.Second, 6*time.Second), Kind: Drain, Target: p.machine("node", "")})
	}
	if p.setup.Servers > 1 {
		out = append(out, Fault{At: p.between(0, ActiveTime-time.Second), For: time.Second, Kind: StepDown, Target: p.machine("server", "")})
	}
	return inOrder(out)
}

// refill starts a new, shuffled deck.
func (p *planner) refill() {
	if p.rest = deck(); p.setup.Servers > 1 {
		p.rest = append(p.rest, serverCards()...)
	}
	p.rng.Shuffle(len(p.rest), func(i, j int) { p.rest[i], p.rest[j] = p.rest[j], p.rest[i] })
}

// deal draws the next card whose hosts have no other fault at that time.
func (p *planner) deal(at, length time.Duration) Fault {
	for {
		if len(p.rest) == 0 {
			p.refill()
		}
		for i, c := range p.rest {
			f := Fault{At: at, For: length, Kind: c.kind, Target: p.machine(c.target, "")}
			if c.peer == "node" && c.target == c.peer && p.setup.Nodes == 1 {
				c.peer = "server"
			}
			if c.peer != "" {
				f.Peer = p.machine(c.peer, f.Target)
			}
			if p.busy[f.Target] > at || p.busy[f.Peer] > at {
				continue
			}
			p.busy[f.Target] = at + length
			if f.Peer != "" {
				p.busy[f.Peer] = at + length
			}
			p.rest = slices.Delete(p.rest, i, i+1)
			return f
		}
		p.rest = nil // no remaining card fits
		at += 100 * time.Millisecond
	}
}

// machine returns the name of a random host with the role. It never returns other.
func (p *planner) machine(role, other string) string {
	for {
		if name := p.setup.machineOf(p.rng, role); name != other {
			return name
		}
	}
}

func (s Setup) machineOf(rng *rand.Rand, role string) string {
	switch {
	case role == "proxy":
		return "proxy1"
	case role == "server" && s.Servers > 1:
		return ServerName(rng.IntN(s.Servers))
	case role == "server":
		return ServerName(0)
	}
	return nodeName(rng.IntN(s.Nodes))
}

// ServerName returns the name of the server with an index.
func ServerName(i int) string {
	if i == 0 {
		return "server"
	}
	return "server" + strconv.Itoa(i+1)
}

func nodeName(i int) string { return "node" + strconv.Itoa(i+1) }

func (p *planner) load() [][]Operation {
	out := make([][]Operation, p.setup.Slots)
	for slot := range out {
		for at := p.between(0, time.Second); at < ActiveTime; at += p.between(200*time.Millisecond, 1600*time.Millisecond) {
			out[slot] = append(out[slot], Operation{At: at, Slot: slot, Verb: p.verb(slot)})
		}
	}
	return out
}

// brief reports whether a slot's sandboxes are short-lived. The run checks that they expire on time.
func brief(slot int) bool { return slot%briefEvery == briefEvery-1 }

// pauses reports whether a slot's short-lived sandboxes are paused on timeout instead of killed.
func pauses(slot int) bool { return slot%(2*briefEvery) == 2*briefEvery-1 }

// checkpointsPeriodically reports whether a slot's sandboxes have periodic recovery points.
func checkpointsPeriodically(slot int) bool { return slot%briefEvery == 2 || slot%briefEvery == 3 }

// verb draws the next operation. Odd slots toggle and kill less often, so that their sandboxes stay paused longer.
func (p *planner) verb(slot int) Verb {
	toggle, end := 33, 12
	if slot%2 == 1 {
		toggle, end = 14, 4
	}
	switch n := p.rng.IntN(100); {
	case brief(slot):
		return Look
	case n < end:
		return End
	case n < end+toggle:
		return Toggle
	case n%3 == 0:
		return Read
	}
	return Write
}
