package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

const (
	// moveDeadline is the timeout for moving a small sandbox. nodeSlack later, the source node may query the outcome.
	moveDeadline = 4 * time.Minute
	nodeSlack    = time.Minute
	// moveGrace is how long open requests get to finish before the sandbox is saved. New requests wait. Longer ones are aborted, and
	// proxies retry them if that is safe.
	moveGrace = 2 * time.Second
	// maxTargets limits the nodes that one move tries.
	maxTargets = 3
	// arriveTries limits the Arrive calls to an unresponsive node.
	arriveTries = 5
	arrivePause = 200 * time.Millisecond
)

// transfer is one move of a sandbox.
type transfer struct {
	cluster.Handle
	// targets are the candidate nodes, best first. to is the one that received the sandbox.
	targets []types.NodeID
	to      types.NodeID
	parcel  *agentv1.Parcel
	// ask is what the sandbox needs from a target. room is reserved for it on one of them, or is nil.
	ask  scheduler.Request
	room *cluster.Reservation
}

// moveSpec has the options of a move.
type moveSpec struct {
	// only is the target, or empty for any.
	only types.NodeID
	// resuming means that a paused sandbox needs the capacity of a running one.
	resuming bool
	// room selects the target, if it is sufficient.
	room *cluster.Reservation
}

// generation is the sandbox's generation on the target. rollbackGeneration is its generation if the move is rolled back.
func (t *transfer) generation() int64 { return t.parcel.GetSandbox().GetGeneration() + 1 }

func (t *transfer) rollbackGeneration() int64 { return t.generation() + 1 }

// Move moves a running, paused or recoverable sandbox to another node. Storing the placement is the commit point. A failure before it leaves the sandbox
// on the source. After it, runReconcile completes the move or rolls it back. Errors: ErrConflict if the sandbox cannot be moved now,
// ErrExhausted if no node accepts it, and those of the nodes.
func (mg *Migrator) Move(ctx context.Context, id types.SandboxID) (types.Sandbox, error) {
	return mg.MoveInto(ctx, id, nil)
}

// MoveInto is Move with the room from a claim, or nil. The caller releases it.
func (mg *Migrator) MoveInto(ctx context.Context, id types.SandboxID, room *cluster.Reservation) (types.Sandbox, error) {
	release, ok := mg.cluster.Locks.Try(id)
	if !ok {
		return types.Sandbox{}, errInProgress(id)
	}
	defer release()
	if box, _ := mg.cluster.Index.Get(id); box.AwaitsRecovery() {
		return mg.MoveRecoverable(ctx, box, "")
	}
	return mg.moveTo(ctx, id, moveSpec{room: room})
}

func errInProgress(id types.SandboxID) error {
	return errdefs.Conflictf("a move or another operation on sandbox %s is in progress; retry later", id)
}

// CheckMove returns the error that Move would return before it contacts a node, or nil.
func (mg *Migrator) CheckMove(ctx context.Context, id types.SandboxID) error {
	if box, _ := mg.cluster.Index.Get(id); box.AwaitsRecovery() {
		_, err := mg.planRecoverable(ctx, &box, "")
		return err
	}
	_, err := mg.planMove(ctx, id, moveSpec{})
	return err
}

// MoveForResume moves a paused sandbox from a node to one that has the capacity to run it: that of room, if it is not nil. It does nothing
// if a concurrent request has moved or resumed the sandbox. Errors: those of Move.
func (mg *Migrator) MoveForResume(ctx context.Context, id types.SandboxID, from types.NodeID, room *cluster.Reservation) error {
	release, err := mg.cluster.Locks.Acquire(ctx, id)
	if err != nil {
		return err
	}
	defer release()
	if box, _ := mg.cluster.Index.Get(id); box.NodeID == from && box.State == types.StatePaused {
		_, err = mg.moveTo(ctx, id, moveSpec{resuming: true, room: room})
	}
	return err
}

// moveTo does the work of Move. The caller holds the sandbox's lock.
func (mg *Migrator) moveTo(ctx context.Context, id types.SandboxID, spec moveSpec) (types.Sandbox, error) {
	ctx, cancel := context.WithTimeout(ctx, mg.saveTimeout(id, moveDeadline))
	defer cancel()
	t, err := mg.planMove(ctx, id, spec)
	if err != nil {
		return types.Sandbox{}, err
	}
	if t.room == nil { // a create must not take the room while the sandbox is saved
		rooms := mg.cluster.Nodes.ReserveOn(t.targets[:1], t.ask)
		defer rooms.Release()
		t.room = rooms.Of(0)
	}
	if err := mg.prefetch(ctx, t); err != nil { // while the sandbox still runs
		return types.Sandbox{}, err
	}
	if err := mg.attach(ctx, t); err != nil {
		return types.Sandbox{}, err
	}
	if err := mg.cluster.WithdrawReplicas(ctx, id); err != nil {
		return types.Sandbox{}, err
	}
	if err := mg.recordTarget(ctx, t, t.targets[0]); err != nil { // likewise
		return types.Sandbox{}, err
	}
	defer mg.cluster.MarkTransient(t.Handle, t.Sandbox.State, types.StateMigrating)()
	if err := mg.depart(ctx, t); err != nil {
		return types.Sandbox{}, err
	}
	if err := mg.receive(ctx, t); err != nil {
		return types.Sandbox{}, errors.Join(t.explain(err), mg.abort(ctx, t))
	}
	err = mg.cluster.CommitPlacement(ctx, types.Placement{
		ID: id, Node: t.to, Generation: t.generation(), Stale: []types.NodeID{t.Sandbox.NodeID},
	})
	if err != nil { // the outcome is unknown, and runReconcile resolves it
		return types.Sandbox{}, fmt.Errorf("move sandbox %s to node %s: %w", id, t.to, err)
	}
	box, err := mg.arrive(ctx, id, t.to, t.generation())
	if err != nil {
		return types.Sandbox{}, errors.Join(t.explain(err), mg.rollBack(ctx, t, err))
	}
	mg.forgetCopy(ctx, id, t.Sandbox.NodeID, t.generation())
	mg.emitMoved(ctx, id, t.Sandbox.NodeID, t.to)
	return box, nil
}

func (mg *Migrator) emitMoved(ctx context.Context, id types.SandboxID, from, to types.NodeID) {
	mg.cluster.Emit(ctx, cluster.Event{
		Type: "moved", NodeID: to, SandboxID: id, Message: fmt.Sprintf("moved from node %s to node %s", from, to),
		Fields: map[string]string{"from": string(from), "to": string(to)},
	})
}

// planMove finds the sandbox and its candidate targets. Errors: ErrConflict, ErrExhausted, with the reason.
func (mg *Migrator) planMove(ctx context.Context, id types.SandboxID, spec moveSpec) (*transfer, error) {
	box, err := mg.cluster.Live(ctx, id)
	if err != nil {
		return nil, err
	}
	if err := mg.checkMovable(&box); err != nil {
		return nil, err
	}
	if err := box.CheckLiveMove(); err != nil && box.State == types.StateRunning { // see MoveGroup
		return nil, err
	}
	v, anchored := mg.volumes.Anchor(&box)
	if single := mg.volumes.SingleNode(&box); box.State == types.StateRunning && len(single) > 0 { // see MoveGroup
		v, anchored = single[0], true
		v.Node = box.NodeID
	}
	if anchored && v.Node == box.NodeID {
		return nil, tiedIfConflict(errdefs.Conflictf("sandbox %s cannot be moved: its volume %s is on node %s", id, v.Name, mg.cluster.Nodes.NameOf(box.NodeID)))
	}
	agent, err := mg.cluster.Agent(box.NodeID)
	if err != nil {
		return nil, err
	}
	ask, err := mg.admission.MoveNeeds(ctx, &box, spec.resuming)
	if err != nil {
		return nil, tiedIfConflict(err)
	}
	ask.Only = cmp.Or(v.Node, spec.only, ask.Only)
	t := &transfer{Handle: cluster.Handle{Sandbox: box, Agent: agent}, ask: ask}
	if room := spec.room; room.Covers(ask.Resources) && room.Node() != box.NodeID && (ask.Only == "" || ask.Only == room.Node()) {
		t.targets, t.room = []types.NodeID{room.Node()}, room
		return t, nil
	}
	t.targets, err = mg.chooseTargets(&box, &ask)
	return t, err
}

// checkMovable returns ErrConflict unless a sandbox's state allows a move.
func (mg *Migrator) checkMovable(box *types.Sandbox) error {
	if box.State != types.StateRunning && box.State != types.StatePaused {
		return errdefs.Conflictf("sandbox %s is %s: only a running or paused sandbox can be moved", box.ID, box.State)
	}
	if mg.cluster.Records.IsLostAtHome(box.ID) {
		return errdefs.Conflictf("sandbox %s is being recovered because node %s lost it", box.ID, box.NodeID)
	}
	return nil
}

func errNoTarget(box *types.Sandbox, ask *scheduler.Request, d *scheduler.Decision) error {
	err := errdefs.Exhaustedf("no other node can accept sandbox %s: %s", box.ID, d.Explain(cluster.MaxExplained))
	return cluster.Unmet(string(box.ID), ask, d, cluster.MarkedAs(err, cluster.ErrNoTarget))
}

// chooseTargets returns the other nodes that can restore a sandbox, best first. Errors: ErrExhausted with the reasons.
func (mg *Migrator) chooseTargets(box *types.Sandbox, ask *scheduler.Request) ([]types.NodeID, error) {
	d := mg.cluster.Nodes.PlaceAmong(*ask, time.Now(), func(n types.Node) bool { return n.ID != box.NodeID })
	if len(d.Candidates) == 0 {
		return nil, errNoTarget(box, ask, &d)
	}
	holders := mg.Replication.holdersOf(box.ID) // they need only what has changed
	targets := mg.cluster.Nodes.PlaceAmong(*ask, time.Now(), func(n types.Node) bool { return n.ID != box.NodeID && holders[n.ID] }).Candidates
	targets = append(targets, slices.DeleteFunc(d.Candidates, func(n types.NodeID) bool { return slices.Contains(targets, n) })...)
	return targets[:min(maxTargets, len(targets))], nil
}

// prefetch fetches the image on the first target that can get it, and drops the targets before that one.
func (mg *Migrator) prefetch(ctx context.Context, t *transfer) error {
	if len(mg.cluster.Images.Suppliers(t.Sandbox.ImageDigest)) == 0 {
		return nil // as after the deletion of its build: the target gets the image from the source, with the sandbox
	}
	var last error
	for len(t.targets) > 0 {
		err := mg.cluster.Fetch(ctx, t.targets[0], &agentv1.FetchRequest{ImageDigest: t.Sandbox.ImageDigest, TemplateId: string(t.Sandbox.TemplateID), Project: t.Sandbox.Project.String()})
		if err == nil {
			return nil
		}
		last = err
		t.targets = t.targets[1:]
	}
	return fmt.Errorf("move sandbox %s: fetch its image: %w", t.Sandbox.ID, last)
}

// attach attaches a sandbox's volumes to the first target that can reach them, and drops the other targets. If the move fails later, the
// next resume attaches them to the source again.
func (mg *Migrator) attach(ctx context.Context, t *transfer) (err error) {
	if len(t.Sandbox.Volumes) == 0 {
		return nil
	}
	for _, to := range t.targets {
		if err = mg.volumes.AttachFor(ctx, &t.Sandbox, to); err == nil {
			t.targets = []types.NodeID{to}
			return nil
		}
	}
	return tiedIfConflict(fmt.Errorf("move sandbox %s: %w", t.Sandbox.ID, err))
}

// explain adds the remedy to the error of a target that has rejected a running sandbox's locks or open files.
func (t *transfer) explain(err error) error {
	if len(t.Sandbox.Volumes) == 0 || t.Sandbox.State != types.StateRunning || !errors.Is(err, errdefs.ErrConflict) {
		return err
	}
	return tiedIfConflict(fmt.Errorf("%w; a sandbox that holds a lock in a volume moves once it releases the lock or is paused", err))
}

// depart saves the sandbox on the source. If the source does not respond, it may have saved it, so depart tells it to continue.
func (mg *Migrator) depart(ctx context.Context, t *transfer) error {
	req := &agentv1.DepartRequest{Id: string(t.Sandbox.ID), Deadline: durationpb.New(t.Sandbox.Resources.SaveTimeout(moveDeadline) + nodeSlack), Grace: durationpb.New(moveGrace)}
	for _, to := range t.targets {
		req.Heirs = append(req.Heirs, string(to))
	}
	resp, err := t.Agent.Depart(ctx, req)
	if err = wire.FromNode(t.Sandbox.NodeID, err); err != nil {
		err = fmt.Errorf("move sandbox %s: save it: %w", t.Sandbox.ID, err)
		if errors.Is(err, errdefs.ErrUnavailable) {
			return errors.Join(err, mg.returnToSource(ctx, t.Sandbox.ID, t.Sandbox.NodeID, 0))
		}
		return err
	}
	t.parcel = resp.GetParcel()
	mg.cluster.Nodes.UpdateLoad(t.Sandbox.NodeID, resp.GetLoad())
	return nil
}

// recordTarget adds a target to the placement's stale list before it receives the sandbox. If the response is lost or the server crashes, the
// copy can then still be found and deleted.
func (mg *Migrator) recordTarget(ctx context.Context, t *transfer, at types.NodeID) error {
	id := t.Sandbox.ID
	elsewhere := false
	err := mg.cluster.Placements.ChangePlacement(ctx, id, func(p *types.Placement) bool {
		elsewhere = p.Node != t.Sandbox.NodeID || p.Ended
		p.AddStale(at)
		return true
	})
	switch {
	case errors.Is(err, errdefs.ErrNotFound):
		// Use a generation below the sandbox's, so that the source's reports still apply.
		err = mg.cluster.Placements.CommitPlacement(ctx, types.Placement{
			ID: id, Node: t.Sandbox.NodeID, Generation: t.Sandbox.Generation - 1, Stale: []types.NodeID{at}, At: time.Now().UTC(),
		})
	case err == nil && elsewhere:
		err = errdefs.Conflictf("it is no longer on node %s", t.Sandbox.NodeID)
	}
	if err != nil {
		return fmt.Errorf("move sandbox %s: record node %s as a target: %w", id, at, err)
	}
	return mg.cluster.ReloadPlacement(ctx, id)
}

// receive sends the sandbox to the first target that accepts it, and cleans up on those that fail.
func (mg *Migrator) receive(ctx context.Context, t *transfer) error {
	var last error
	for i, to := range t.targets {
		if i > 0 {
			if err := mg.recordTarget(ctx, t, to); err != nil {
				return err
			}
		}
		err := mg.receiveAt(ctx, t, to)
		if err == nil {
			t.to = to
			return nil
		}
		last = err
		mg.forgetCopy(ctx, t.Sandbox.ID, to, t.rollbackGeneration())
		if ctx.Err() != nil {
			break
		}
	}
	if why := mg.cluster.Nodes.DiskPressure(t.Sandbox.NodeID); why != "" { // the target sees only an interrupted stream
		last = fmt.Errorf("%w; the source node has %s", last, why)
	}
	return fmt.Errorf("move sandbox %s: %w", t.Sandbox.ID, last)
}

func (mg *Migrator) receiveAt(ctx context.Context, t *transfer, to types.NodeID) error {
	agent, err := mg.cluster.Agent(to)
	if err != nil {
		return err
	}
	if id := t.parcel.GetCheckpoint().GetId(); id != "" { // the target would store it under that name
		if of, _ := wire.ParsePauseID(id); of != t.Sandbox.ID {
			return errdefs.Deniedf("checkpoint %.80q does not belong to sandbox %s", id, t.Sandbox.ID)
		}
	}
	if err := mg.cluster.CheckParcel(t.parcel.GetSandbox(), t.Sandbox.ID, t.Sandbox.Project); err != nil {
		return err
	}
	size, runs := t.Sandbox.Resources, t.Sandbox.State != types.StatePaused
	if !runs {
		size = types.Resources{DiskBytes: t.Sandbox.PausedBytes}
	}
	room := t.room
	if !runs || !room.Covers(size) || room.Node() != to { // a paused sandbox may need its room for a resume
		room = mg.cluster.Nodes.Reserve(to, size, runs)
	}
	resp, err := agent.Receive(ctx, &agentv1.ReceiveRequest{
		Parcel: t.parcel, Peers: []*agentv1.Peer{mg.cluster.Nodes.Peer(t.Sandbox.NodeID)}, Generation: t.generation(), Reservation: room.ID(),
	})
	room.Release(resp.GetLoad())
	return wire.FromNode(to, err)
}

// arrive activates a sandbox on the node that received it. The placement must already be committed.
func (mg *Migrator) arrive(ctx context.Context, id types.SandboxID, at types.NodeID, generation int64) (types.Sandbox, error) {
	for try := 1; ; try++ {
		box, err := mg.arriveOnce(ctx, at, &agentv1.ArriveRequest{Id: string(id), Generation: generation})
		if err == nil || !errors.Is(err, errdefs.ErrUnavailable) || try == arriveTries || ctx.Err() != nil {
			return box, err
		}
		retry.Wait(ctx, arrivePause)
	}
}

// arriveOrPause activates the only copy of a sandbox. If it cannot run, it is left paused.
func (mg *Migrator) arriveOrPause(ctx context.Context, id types.SandboxID, at types.NodeID, generation int64) error {
	_, err := mg.arrive(ctx, id, at, generation)
	if err == nil || errors.Is(err, errdefs.ErrUnavailable) || errors.Is(err, errdefs.ErrNotFound) || ctx.Err() != nil {
		return err
	}
	mg.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "moved sandbox cannot run and is paused", slog.String("sandbox_id", string(id)), cluster.NodeAttr(at), cluster.ErrAttr(err))
	_, err = mg.arriveOnce(ctx, at, &agentv1.ArriveRequest{Id: string(id), Generation: generation, Paused: true})
	return err
}

// saveTimeout returns the timeout of an operation that saves or restores the sandbox. It is at least base.
func (mg *Migrator) saveTimeout(id types.SandboxID, base time.Duration) time.Duration {
	box, _ := mg.cluster.Index.Get(id)
	return box.Resources.SaveTimeout(base)
}

func (mg *Migrator) arriveOnce(ctx context.Context, at types.NodeID, req *agentv1.ArriveRequest) (types.Sandbox, error) {
	ctx, cancel := context.WithTimeout(ctx, mg.saveTimeout(types.SandboxID(req.GetId()), mg.cluster.Limits.CreateDeadline))
	defer cancel()
	resp, err := cluster.Send(ctx, mg.cluster, at, cluster.AgentClient.Arrive, req)
	if err != nil {
		return types.Sandbox{}, fmt.Errorf("activate sandbox %s on node %s: %w", req.GetId(), at, err)
	}
	mg.cluster.Nodes.UpdateLoad(at, resp.GetLoad())
	mg.cluster.Orphans.Resolve(types.SandboxID(req.GetId()), at)
	return mg.cluster.IndexResponse(at, resp.GetSandbox())
}

// abort continues a sandbox on the source node. The placement must name the source, or not exist.
func (mg *Migrator) abort(ctx context.Context, t *transfer) error {
	if t.to != "" {
		mg.forgetCopy(ctx, t.Sandbox.ID, t.to, t.rollbackGeneration())
	}
	return mg.returnToSource(ctx, t.Sandbox.ID, t.Sandbox.NodeID, t.rollbackGeneration())
}

// rollBack rolls back a committed move because the sandbox cannot run on the target. If the target did not respond, the sandbox may be
// running there, so recall leaves it to runReconcile.
func (mg *Migrator) rollBack(ctx context.Context, t *transfer, why error) error {
	if errors.Is(why, errdefs.ErrUnavailable) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), mg.cluster.Limits.CreateDeadline)
	defer cancel()
	err := mg.cluster.CommitPlacement(ctx, types.Placement{
		ID: t.Sandbox.ID, Node: t.Sandbox.NodeID, Generation: t.rollbackGeneration(), Stale: []types.NodeID{t.to},
	})
	if err != nil {
		return err
	}
	return mg.abort(ctx, t)
}

// returnToSource continues a departed sandbox on its source node. The caller must ensure that no other node can activate it.
func (mg *Migrator) returnToSource(ctx context.Context, id types.SandboxID, to types.NodeID, generation int64) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), mg.cluster.Limits.CreateDeadline)
	defer cancel()
	resp, err := cluster.Send(ctx, mg.cluster, to, cluster.AgentClient.Return, &agentv1.ReturnRequest{Id: string(id), Generation: generation})
	if err != nil { // the node still reports it as migrating, so the reconciler retries
		return fmt.Errorf("return sandbox %s to node %s: %w", id, to, err)
	}
	mg.cluster.Nodes.UpdateLoad(to, resp.GetLoad())
	mg.cluster.Orphans.Resolve(id, to)
	_, err = mg.cluster.IndexResponse(to, resp.GetSandbox())
	return err
}
