package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	// settleIn is how long the cluster may take to converge after all faults have ended.
	settleIn = time.Minute
	// late is the maximum delay of an operation. Operations that are further behind schedule are skipped.
	late = 5 * time.Second
	// During faults, lookEvery is the interval of the check for duplicate processes, and sumEvery that of the check for overcommitment.
	lookEvery = 200 * time.Millisecond
	sumEvery  = 2 * time.Second
	// perNode is the number of sandboxes that fit on a node.
	perNode = 5
	// asked is the number of killed sandboxes that are requested from the proxy after a round.
	asked = 5
	// longRun is the number of rounds from which a run also waits for retained checkpoints to expire.
	longRun = 10
)

// Run executes a plan on a cluster.
type Run struct {
	tb      testing.TB
	cluster *harness.Cluster
	// hosts are all hosts, and nodes those that run a node. Several servers are nodes too.
	hosts, nodes []*harness.Machine
	// servers is nil if the cluster has a single server.
	servers *servers
	user    *user
	ledger  *Ledger
	scratch string
	// ids and capacity map each host name to its node's ID and capacity.
	ids      map[string]string
	capacity map[string]types.Resources
	spare    int
	// calls are the goroutines that faults started. A channel in starting is closed when that host's daemon is ready again.
	calls    sync.WaitGroup
	starting map[string]chan struct{}

	mu sync.Mutex
	// skews maps each host name to its daemon's clock offset.
	skews map[string]time.Duration
	// serverSince is the time of the server's last start, or of the last election.
	serverSince time.Time
	round       int
	events      []event
	found       []Violation
	counts      map[string]int
	slowest     time.Duration
}

// NewRun prepares a run on a cluster whose nodes are ready. spare is the number of network links that each node creates in advance.
func NewRun(tb testing.TB, c *harness.Cluster, spare int) *Run {
	tb.Helper()
	r := &Run{
		tb: tb, cluster: c, ledger: NewLedger(), scratch: tb.TempDir(), ids: map[string]string{},
		capacity: map[string]types.Resources{}, spare: spare, counts: map[string]int{}, starting: map[string]chan struct{}{},
		skews: map[string]time.Duration{}, serverSince: time.Now(),
	}
	r.hosts, r.nodes = slices.Concat(c.Nodes, c.Proxies, c.Servers), c.Nodes
	api := c.Client()
	if len(c.Servers) > 1 {
		r.nodes, r.servers = slices.Concat(c.Nodes, c.Servers), newServers(c)
		api = r.servers.api
	}
	nodes, err := api.ListNodes(tb.Context())
	if err != nil {
		tb.Fatal(err)
	}
	var least int64
	for _, n := range nodes {
		r.ids[n.Name], r.capacity[n.Name] = n.ID, types.Resources(n.Capacity)
		if share := n.Capacity.MemoryBytes / perNode; least == 0 || share < least {
			least = share
		}
	}
	r.user = newUser(api, c.Proxies[0], least)
	for _, m := range r.hosts {
		m.Started = func(pid int) { r.started(m, pid) }
	}
	tb.Cleanup(r.user.close)
	r.makeNetworks(r.user.api)
	if r.servers != nil {
		if err := r.prepareContention(tb.Context()); err != nil {
			tb.Fatal(err)
		}
	}
	return r
}

// Do executes the rounds. It stops after the first round that violates an invariant.
func (r *Run) Do(rounds []Round) {
	for i, round := range rounds {
		r.mu.Lock()
		r.round = i + 1
		r.mu.Unlock()
		r.active(round)
		if r.tb.Failed() || !r.settle() { // a daemon did not start
			break
		}
	}
	if !r.tb.Failed() {
		r.finish()
	}
	r.tb.Logf("%d rounds; %s; settled within %s", r.round, r.summary(), r.slowest.Round(time.Millisecond))
	r.tb.Logf("events on the server: %s", r.history())
}

// history counts the server's events by type.
func (r *Run) history() string {
	var out []string
	for _, kind := range []string{"node_suspect", "node_down", "lost", "found", "moved", "checkpointed", "recovered", "kill_wanted", "leader_elected"} {
		events, err := r.user.api.ListEvents(r.tb.Context(), client.ListEventsOptions{Type: kind, Limit: 1000})
		if err != nil {
			return err.Error()
		}
		out = append(out, fmt.Sprintf("%s %d", kind, len(events)))
	}
	return strings.Join(out, ", ")
}

// summary counts the run's events by type.
func (r *Run) summary() string {
	var out []string
	for _, what := range slices.Sorted(maps.Keys(r.counts)) {
		out = append(out, fmt.Sprintf("%s %d", what, r.counts[what]))
	}
	return strings.Join(out, ", ")
}

// note records and counts an event.
func (r *Run) note(e event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e.Time, e.Round = time.Now(), r.round
	r.events = append(r.events, e)
	what := e.What
	if e.Err != "" {
		what += " (failed)"
	}
	r.counts[what]++
}

// violated records violations.
func (r *Run) violated(all ...Violation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.found = append(r.found, all...)
}

// active injects the round's faults while it runs the round's load.
func (r *Run) active(round Round) {
	ctx, cancel := context.WithCancel(r.tb.Context())
	defer cancel()
	began := time.Now()
	var slots, watch sync.WaitGroup
	for slot, ops := range round.Load {
		watch.Go(func() { r.streamFrom(ctx, slot) })
		slots.Go(func() { r.use(ctx, began, ops) })
	}
	watch.Go(func() { r.watch(ctx) })
	if r.servers != nil {
		slots.Go(func() { r.servers.record(ctx, r.round, began.Add(ActiveTime)) })
		slots.Go(func() { r.contend(ctx, r.round, began.Add(ActiveTime)) })
	}
	for _, s := range steps(round.Faults) {
		pause(ctx, time.Until(began.Add(s.at)))
		err := r.take(ctx, s)
		if s.begin {
			r.note(event{What: "fault " + string(s.fault.Kind), Fault: &s.fault})
		} else {
			r.note(event{What: "end of " + string(s.fault.Kind), Fault: &s.fault})
		}
		if err != nil {
			r.tb.Fatalf("%+v: %v", s, err)
		}
	}
	slots.Wait()
	r.calls.Wait()
	cancel()
	watch.Wait()
}

// use runs the operations of one slot.
func (r *Run) use(ctx context.Context, began time.Time, ops []Operation) {
	for _, op := range ops {
		wait := time.Until(began.Add(op.At))
		if wait < -late {
			r.note(event{What: "skipped"})
			continue
		}
		if !pause(ctx, wait) {
			return
		}
		at := time.Now()
		verb, b, err := r.user.do(ctx, r.ledger, op.Slot, op.Verb)
		e := event{What: string(verb), Slot: &op.Slot, ID: b.ID, Took: time.Since(at)}
		if err != nil {
			e.Err = err.Error()
		}
		r.note(e)
		switch {
		case errors.Is(err, errHang):
			r.violated(Violation{Rule: "hang", ID: b.ID, Text: err.Error()})
		case errors.Is(err, errEarly) && !r.ledger.Promises().Boxes[op.Slot].Excused:
			r.violated(Violation{Rule: "early", ID: b.ID, Text: err.Error()})
		case client.IsNotFound(err) && verb != Create && !r.ledger.Promises().Boxes[op.Slot].Excused:
			r.violated(Violation{Rule: "lost", ID: b.ID, Text: "the server has no record of an acknowledged sandbox: " + err.Error()})
		case errors.Is(err, errContent):
			r.violated(Violation{Rule: "lost", ID: b.ID, Text: err.Error()})
		}
	}
}

// watch checks the invariants that also apply during faults.
func (r *Run) watch(ctx context.Context) {
	for last := time.Now(); pause(ctx, lookEvery); {
		found := r.twice(ctx)
		if r.servers != nil {
			found = append(found, r.servers.checkTerms(r.hosts)...)
		}
		if time.Since(last) >= sumEvery {
			last = time.Now()
			for _, m := range r.nodes {
				records, err := readJournal(ctx, m, r.scratch)
				if err != nil {
					continue // the journal is busy; the next check retries
				}
				r.note(event{What: "sum"})
				found = append(found, Overcommit(&MachineView{Name: m.Name, Capacity: r.capacity[m.Name], Records: records})...)
			}
		}
		r.violated(found...)
		if len(found) > 0 {
			return
		}
	}
}

// settle waits until the healed cluster satisfies all invariants, and reports whether the round had no violations.
func (r *Run) settle() bool {
	ctx, cancel := context.WithTimeout(r.tb.Context(), settleIn)
	defer cancel()
	began := time.Now()
	for {
		v, found := r.check(ctx)
		if len(found) == 0 {
			r.resolve(ctx, v)
			r.checkHistories(ctx)
			break
		}
		if time.Since(began) > settleIn-settleIn/10 || !pause(ctx, 250*time.Millisecond) {
			r.violated(found...)
			break
		}
	}
	r.slowest = max(r.slowest, time.Since(began))
	r.note(event{What: "settled", Took: time.Since(began)})
	return r.tell()
}

// check heals the cluster and returns the current violations.
func (r *Run) check(ctx context.Context) (*View, []Violation) {
	r.heal(ctx)
	if found := r.crashed(); len(found) > 0 {
		return nil, found
	}
	if found := r.checkServers(ctx); len(found) > 0 {
		return nil, found
	}
	if found := r.sweep(ctx); len(found) > 0 {
		return nil, found
	}
	v, err := r.look(ctx)
	if err != nil {
		return nil, []Violation{{Rule: "stuck", Text: err.Error()}}
	}
	if found := Check(r.ledger.Promises(), v); len(found) > 0 {
		return v, found
	}
	if found := r.recoverLost(ctx, v); len(found) > 0 {
		return v, found
	}
	if found := r.contents(ctx, v); len(found) > 0 {
		return v, found
	}
	return v, r.apart(ctx)
}

// crashed returns a violation for each daemon that exited unexpectedly.
func (r *Run) crashed() []Violation {
	var out []Violation
	for _, m := range r.hosts {
		if _, ok := alive(m.PID()); !ok { // all were started
			out = append(out, Violation{Rule: "crash", Machine: m.Name, Text: "the daemon exited unexpectedly: " + tail(m.Log())})
		}
	}
	return out
}

func tail(text string) string { return text[max(0, len(text)-2000):] }

// look collects the current state of all hosts.
func (r *Run) look(ctx context.Context) (*View, error) {
	v := &View{Sandboxes: map[string]client.Sandbox{}, Routed: map[string]bool{}}
	var err error
	if v.Nodes, err = r.user.api.ListNodes(ctx); err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	v.Up = time.Since(r.serverSince)
	all := sentries(r.nodes)
	for _, m := range r.nodes {
		mv := MachineView{
			Name: m.Name, NodeID: r.ids[m.Name], Capacity: r.capacity[m.Name], Sentries: all[m.Name], Groups: groups(r.ids[m.Name]),
			Links: links(r.tb.Context(), m, r.ids[m.Name]), Spare: r.spare, Checkpoints: checkpoints(m), Seeds: seeds(m),
		}
		if mv.Records, err = readJournal(ctx, m, r.scratch); err != nil {
			return nil, err
		}
		if mv.DeadConnections, err = harness.DeadConnections(m.Namespace(), m.Range()); err != nil {
			return nil, err
		}
		v.Machines = append(v.Machines, mv)
	}
	for s, err := range r.user.api.AllSandboxes(ctx, client.ListSandboxesOptions{Limit: 1000}) {
		if err != nil {
			return nil, fmt.Errorf("list sandboxes: %w", err)
		}
		v.Sandboxes[s.ID] = s
	}
	for _, id := range r.lastDead() {
		gone, err := r.user.unknown(ctx, Box{ID: id})
		v.Routed[id] = err == nil && !gone
	}
	return v, nil
}

// lastDead returns the most recently killed sandboxes.
func (r *Run) lastDead() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []string
	for _, e := range slices.Backward(r.events) {
		if e.What == string(End) && e.Err == "" && len(out) < asked {
			out = append(out, e.ID)
		}
	}
	return out
}

// recoverLost recovers the lost sandboxes that have a recovery point. It returns a violation for each, so that the check starts again.
func (r *Run) recoverLost(ctx context.Context, v *View) (again []Violation) {
	for slot, b := range r.ledger.Promises().Boxes {
		s := v.Sandboxes[b.ID]
		if s.State != "lost" || s.RecoveryPointAt.IsZero() || brief(slot) || b.Belief == Doomed {
			continue
		}
		_, err := r.user.api.RecoverSandbox(ctx, b.ID, client.RecoverSandboxRequest{TimeoutSeconds: int64(longLife / time.Second)})
		r.note(event{What: "recover", ID: b.ID, Err: text(err)})
		b.Belief = pick(err == nil, Running, Unsure) // its node may be full
		r.ledger.Set(slot, b)
		again = append(again, Violation{Rule: "lost", ID: b.ID, Text: "the sandbox cannot be recovered: " + text(err)})
	}
	return again
}

// contents compares the files of running sandboxes with the acknowledged writes.
func (r *Run) contents(ctx context.Context, v *View) []Violation {
	var out []Violation
	boxes := r.ledger.Promises().Boxes
	for _, slot := range slices.Sorted(maps.Keys(boxes)) {
		b := boxes[slot]
		if s := v.Sandboxes[b.ID]; b.Belief != Running || b.Excused && s.State != "running" || s.Interrupted || b.mayEnd(time.Now()) {
			continue
		}
		callCtx, cancel := context.WithTimeout(ctx, bound)
		if err := r.user.read(callCtx, r.ledger, slot, b); err != nil {
			out = append(out, Violation{Rule: "lost", ID: b.ID, Text: "read from the sandbox: " + err.Error()})
		}
		cancel()
	}
	return out
}

// resolve records the actual outcome of operations whose outcome was unknown. It kills the sandboxes that no slot owns.
func (r *Run) resolve(ctx context.Context, v *View) {
	known := map[string]bool{}
	for slot, b := range r.ledger.Promises().Boxes {
		known[b.ID] = true
		s, ok := v.Sandboxes[b.ID]
		switch {
		case !ok || types.SandboxState(s.State).Ended():
			r.ledger.Drop(slot, !b.Excused)
		case b.Belief == Unsure && !s.Interrupted:
			b.Belief = Belief(s.State)
			r.ledger.Set(slot, b)
		}
	}
	for id, s := range v.Sandboxes {
		if ended := types.SandboxState(s.State).Ended(); !known[id] && !ended || ended && !s.RecoveryPointAt.IsZero() {
			err := r.user.api.KillSandbox(ctx, id)
			r.note(event{What: "unknown killed", ID: id, Err: text(err)})
		}
	}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// finish reads each sandbox one last time, including paused ones, and kills it. It then checks for leaks.
func (r *Run) finish() {
	ctx := r.tb.Context()
	boxes := r.ledger.Promises().Boxes
	order := slices.SortedFunc(maps.Keys(boxes), func(a, b int) int {
		return strings.Compare(string(boxes[b].Belief), string(boxes[a].Belief)) // running sandboxes first, to free capacity
	})
	for _, slot := range order {
		for _, verb := range []Verb{Toggle, Read, End} {
			if brief(slot) && verb != End {
				continue
			}
			if belief := boxes[slot].Belief; verb == Toggle && belief == Running || verb != End && belief == Doomed {
				continue
			}
			done, b, err := r.user.do(ctx, r.ledger, slot, verb)
			r.note(event{What: "last " + string(done), ID: b.ID, Err: text(err)})
			if err != nil && boxes[slot].Belief != Doomed {
				r.violated(Violation{Rule: "lost", ID: b.ID, Text: "the final check of the sandbox failed: " + err.Error()})
			}
		}
	}
	if r.settle() && r.round >= longRun {
		r.emptied()
	}
}

// emptied waits until all checkpoints are deleted, which takes as long as the retention of unused replicas.
func (r *Run) emptied() {
	for began := time.Now(); ; {
		var left []string
		for _, m := range r.nodes {
			for name := range checkpoints(m) {
				if !strings.HasPrefix(name, partialPrefix) {
					left = append(left, m.Name+" "+name)
				}
			}
		}
		if len(left) == 0 {
			return
		}
		if time.Since(began) > staleAfter || !pause(r.tb.Context(), time.Second) {
			r.violated(Violation{Rule: "orphan", Text: fmt.Sprintf("checkpoints remain after all sandboxes were killed: %v", left)})
			r.tell()
			return
		}
	}
}
