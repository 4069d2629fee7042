package nodes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/cputime"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/node/v1/nodev1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/migration"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

var _ nodev1connect.NodeServiceHandler = (*Manager)(nil)

var nodeIDPattern = regexp.MustCompile(`^[a-z0-9]{6}$`)

// Register registers a new or restarted node. A full report always follows: it is a single message, and it is correct even if the server or
// the node lost state.
func (ns *Manager) Register(ctx context.Context, req *nodev1.RegisterRequest) (*nodev1.RegisterResponse, error) {
	ns.registering.RLock()
	defer ns.registering.RUnlock()
	if err := ns.members.CheckNode(ctx, req.GetNodeId()); err != nil {
		return nil, err
	}
	n, err := nodeFromWire(req)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(ns.members.AdoptCaller(ctx, n.Name, n.Version), ns.networks.AdoptPrefixes(ctx, n.ID, req.GetNetworkPrefixes())); err != nil {
		return nil, err
	}
	egressCA, err := ns.egressCA(ctx)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	n, epoch, err := ns.admit(ctx, n, slices.Concat(req.GetImageDigests(), req.GetCheckpointIds()), now)
	if err != nil {
		return nil, err
	}
	if err := ns.records.PutNode(ctx, n); err != nil {
		return nil, fmt.Errorf("record node %s: %w", n.ID, err)
	}
	ns.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "node registered", cluster.NodeAttr(n.ID), slog.String("name", n.Name),
		slog.String("version", n.Version), slog.Int64("epoch", epoch))
	ns.sandboxes.Checkpoints.OfferSweep(n.ID, req.GetCheckpointIds())
	ns.migration.Replication.Registered(n.ID, req.GetReplicaIds(), now)
	ns.networks.Registered(n.ID)
	ns.services.Register(req)
	ns.cluster.Orphans.Kick()
	ns.cluster.Emit(ctx, cluster.Event{
		Type: "node_registered", NodeID: n.ID, Message: fmt.Sprintf("node %s registered", n.Name),
		Fields: map[string]string{"version": n.Version},
	})
	return &nodev1.RegisterResponse{
		Epoch: epoch, TokenSecret: ns.routing.Secret, TrustedSentries: ns.cluster.About.Sentries, EgressCa: egressCA, HonorsProjects: true,
		RequireKvm: ns.cluster.Limits.RequireKVM, ImageFormat: types.ImageFormat, GrantKey: ns.cluster.GrantKey(n.ID), RequireGrants: true,
	}, nil
}

// AwaitRegistrations waits for the registrations in flight. A node that was revoked before the call cannot appear after it.
func (ns *Manager) AwaitRegistrations() {
	ns.registering.Lock()
	defer ns.registering.Unlock()
}

func nodeFromWire(w *nodev1.RegisterRequest) (types.Node, error) {
	if !nodeIDPattern.MatchString(w.GetNodeId()) {
		return types.Node{}, errdefs.Invalidf("node id %.40q: must be 6 characters of a-z and 0-9", w.GetNodeId())
	}
	if types.Level(w.GetLevel()) < types.OldestLevel {
		return types.Node{}, types.ErrTooOld(w.GetVersion())
	}
	n := types.Node{
		ID: types.NodeID(w.GetNodeId()), Name: w.GetName(), Version: w.GetVersion(), Architecture: w.GetArchitecture(),
		Kernel: w.GetKernel(), Labels: w.GetLabels(), Capacity: wire.ResourcesFromWire(w.GetCapacity()),
		Address: w.GetAddress(), CPUFeatures: w.GetCpuFeatures(), Machine: wire.ResourcesFromWire(w.GetMachine()), Level: types.Level(w.GetLevel()),
	}
	n.Name = cmp.Or(n.Name, string(n.ID))
	n.MissingEngines, n.Projects = missingEngines(w.GetMissingEngines()), types.ParseDedication(w.GetProjects())
	for _, e := range w.GetEngines() {
		n.Engines = append(n.Engines, e.GetName())
		n.Emulates = n.Emulates || e.GetName() == vms.EngineName && slices.Contains(e.GetCapabilities(), "tcg")
		n.GVisorKVM = n.GVisorKVM || slices.Contains(e.GetCapabilities(), types.CapabilityGVisorKVM)
		if e.GetVersion() != "" {
			if n.EngineVersions == nil {
				n.EngineVersions = make(map[string]string, len(w.GetEngines()))
			}
			n.EngineVersions[e.GetName()] = e.GetVersion()
		}
	}
	return n, nil
}

// missingEngines shortens a node's reasons to one line each, because they appear in errors.
func missingEngines(reported map[string]string) (out map[string]string) {
	for _, name := range []string{vms.EngineName, types.EngineQEMU.NodeCapability(), types.EngineContainer.NodeCapability(), types.MissingGPU, types.MissingGVisorGPU} {
		why := strings.FieldsFunc(reported[name], unicode.IsControl)
		if len(why) == 0 {
			continue
		}
		if out == nil {
			out = make(map[string]string)
		}
		out[name] = fmt.Sprintf("%.300s", strings.Join(why, "; "))
	}
	return out
}

// heartbeat records a node's heartbeat and emits an event if its disk pressure changed. It reports whether the node was down.
func (ns *Manager) heartbeat(ctx context.Context, node types.NodeID, req *nodev1.ReportRequest, now time.Time) (back bool, err error) {
	had, evacuating := ns.cluster.Nodes.DiskPressure(node), ns.cluster.Nodes.IsEvacuating(node)
	if back, err = ns.cluster.Nodes.Heartbeat(node, req.GetEpoch(), req.GetLoad(), req.GetStopping(), now); err == nil {
		ns.emitDiskEvent(ctx, node, had)
		ns.emitEvacuationEvent(ctx, node, evacuating)
	}
	return back, err
}

// Report applies a node's changes. It is idempotent, so the node resends unacknowledged changes. A report is acknowledged only after its
// events are stored.
func (ns *Manager) Report(ctx context.Context, req *nodev1.ReportRequest) (*nodev1.ReportResponse, error) {
	if err := ns.members.CheckNode(ctx, req.GetNodeId()); err != nil {
		return nil, err
	}
	node, now := types.NodeID(req.GetNodeId()), time.Now()
	back, err := ns.heartbeat(ctx, node, req, now)
	if err != nil {
		return nil, err
	}
	ns.volumes.QueueBackupReports(node, req.GetVolumeCopies())
	if back && !req.GetFull() {
		ns.markFound(ctx, node)
	}
	node = types.NodeID(wire.Intern(string(node)))
	ns.updateSkew(ctx, node, wire.TimeFromWire(req.GetTime()), now)
	ns.presence.NodeHeartbeat(ns.cluster.Nodes.RecordOf(node), req.GetEpoch())
	t, err := ns.applyChanges(ctx, node, req, now)
	if err != nil {
		return nil, err
	}
	if req.GetFull() {
		ns.cluster.Orphans.Retain(node, t.named)
		ns.cluster.Records.MarkLostAtHome(node, func(id types.SandboxID) bool {
			_, ok := t.named[id]
			return ok || ns.cluster.Index.ReportedInEpoch(id, node, req.GetEpoch())
		})
		t.events = append(t.events, ns.markMissing(node, req.GetEpoch(), t.named, now)...)
	}
	if err := ns.migration.RecordEnded(ctx, t.over); err != nil {
		return nil, errdefs.Unavailablef("record ended sandboxes: %v", err)
	}
	if req.GetFull() {
		ns.cluster.Nodes.MarkReported(node) // from now on, the node may be told to delete stale copies
		ns.networks.Reported()
	}
	if err := ns.storeEvents(ctx, t.events); err != nil {
		return nil, err
	}
	ns.cluster.CPUTime.Take(readings(req.GetUses(), ns.cluster.Nodes.RecordOf(node).Reach()), now)
	ns.sandboxes.Expiries.Busy(node, ns.cluster.OfNode(node, req.GetBusy()), now)
	for _, id := range ns.networks.MayWake(node, req.GetWake()) {
		ns.sandboxes.StartWake(ctx, id)
	}
	for _, id := range req.GetWake() {
		if box, ok := ns.cluster.Index.Get(types.SandboxID(id)); ok && box.NodeID == node && box.AwaitsMemory() {
			ns.sandboxes.StartWake(ctx, box.ID)
		}
	}
	resp := &nodev1.ReportResponse{
		AcknowledgedSequence: ns.cluster.Nodes.Acknowledge(node, t.last), Cordoned: ns.cluster.Nodes.CheckSchedulable(node) != nil, Decides: ns.sandboxes.ExpiryLease(),
		Evacuation: ns.evacuationProgress(node), RequireGrants: true, CheckpointFormat: types.CheckpointFormat, ImageFormat: types.ImageFormat,
	}
	ns.services.Report(req, resp)
	ns.addRevocations(req.GetRefusalsVersion(), resp)
	return resp, nil
}

// storeEvents stores the events of a report, and the sandboxes that they show as lost. Errors: ErrUnavailable.
func (ns *Manager) storeEvents(ctx context.Context, events []cluster.Event) error {
	if len(events) == 0 {
		return nil
	}
	if err := errors.Join(ns.cluster.AppendEvents(ctx, events), ns.cluster.Lost.Sync(ctx, lostIn(events)...)); err != nil {
		return errdefs.Unavailablef("store %d events: %v", len(events), err)
	}
	return nil
}

// lostIn returns the sandboxes of the lost events.
func lostIn(events []cluster.Event) (ids []types.SandboxID) {
	for i := range events {
		if events[i].Type == "lost" {
			ids = append(ids, events[i].SandboxID)
		}
	}
	return ids
}

// readings omits the projects that a dedicated node may not charge.
func readings(all []*nodev1.GuestUse, reach types.Dedication) []cputime.Reading {
	out := make([]cputime.Reading, 0, len(all))
	for _, u := range all {
		out = append(out, cputime.Reading{
			GuestRun: types.GuestRun{Sandbox: types.SandboxID(u.GetSandboxId()), Guest: u.GetGuest()}, Project: types.ParseProject(u.GetProject()),
			Used: time.Duration(u.GetCpuMicroseconds()) * time.Microsecond, Over: u.GetOver(),
		})
	}
	return slices.DeleteFunc(out, func(r cputime.Reading) bool { return !reach.Serves(r.Project) })
}

// appliedChanges is the result of applying a report's changes.
type appliedChanges struct {
	// last is the highest sequence number.
	last   int64
	named  map[types.SandboxID]struct{}
	over   []migration.Ending
	events []cluster.Event
}

// applyChanges applies the sandbox changes in a report.
func (ns *Manager) applyChanges(ctx context.Context, node types.NodeID, req *nodev1.ReportRequest, now time.Time) (appliedChanges, error) {
	t := appliedChanges{events: make([]cluster.Event, 0, len(req.GetChanges())), named: make(map[types.SandboxID]struct{}, len(req.GetChanges()))}
	foreign := foreignFilter{nodes: ns, node: node}
	for _, change := range req.GetChanges() {
		box, err := ns.cluster.SandboxFromWire(node, change.GetSandbox())
		if err != nil {
			return appliedChanges{}, fmt.Errorf("change %d: %w", change.GetSequence(), err)
		}
		t.last = max(t.last, change.GetSequence())
		if ns.cluster.CheckReported(&box) != nil {
			foreign.ids = append(foreign.ids, box.ID)
			continue
		}
		t.named[box.ID] = struct{}{}
		if change.GetType() != "forgotten" && foreign.isForeign(ctx, &box, now) {
			continue
		}
		if box.State.Ended() && (ns.cluster.Records.Any(box.ID) || ns.cluster.Points.Has(box.ID)) {
			t.over = append(t.over, migration.Ending{ID: box.ID, Node: node, Killed: change.GetType() == "killed"})
		}
		ns.applyChange(change.GetType(), &cluster.Entry{Sandbox: box, Sequence: change.GetSequence(), Epoch: req.GetEpoch()}, now)
		e := changeEvent(change, box, now.UTC())
		e.Update = sandboxrecord.NewUpdate(&box, ns.activityOf(change, box.Project))
		t.events = append(t.events, e)
	}
	foreign.log(ctx)
	return t, nil
}

// activityOf returns a change's activity, with the text of commands only if the project stores it. Without one, the record is incomplete.
func (ns *Manager) activityOf(change *nodev1.Change, p types.Project) *activity.Activity {
	a, err := activity.Parse(change.GetActivity())
	if err != nil {
		return nil
	}
	if a.Commands != nil && !ns.cluster.Defaults.Of(p).CommandText {
		a.Commands = a.Commands.WithoutText()
	}
	return a
}

// addRevocations adds the revocation list to resp if the node's version is stale. The node needs it because members dial it directly.
func (ns *Manager) addRevocations(known string, resp *nodev1.ReportResponse) {
	version, all := ns.members.Revocations()
	if version == known {
		return
	}
	resp.RefusalsVersion = version
	for _, r := range all {
		resp.Refusals = append(resp.Refusals, &nodev1.Refusal{Member: r.Member.String(), Serial: r.Serial})
	}
}

// applyChange applies one reported change. A copy that is stale, not yet activated or pending a kill goes to the migration reconciler instead of
// the index.
func (ns *Manager) applyChange(change string, e *cluster.Entry, now time.Time) {
	box := &e.Sandbox
	if change == "forgotten" {
		ns.cluster.Orphans.Resolve(box.ID, box.NodeID)
		if ns.cluster.Limits.Standalone {
			ns.cluster.Index.Apply(&cluster.Entry{Sandbox: cluster.AsDeleted(box), Sequence: e.Sequence, Epoch: e.Epoch}, now)
		}
		return
	}
	if !box.State.Ended() && (ns.cluster.Records.KillPending(box.ID) || box.Received || !ns.cluster.IsHome(box.NodeID, box.ID) || ns.cluster.Records.Outdated(box) || ns.cluster.Index.IsFinal(box.ID)) {
		ns.cluster.Orphans.Add(*box, now)
		return
	}
	if box.State == types.StateMigrating {
		ns.cluster.Orphans.Add(*box, now)
	} else {
		ns.cluster.Orphans.Resolve(box.ID, box.NodeID)
	}
	if box.State.Ended() && (ns.cluster.Records.KillPending(box.ID) || ns.cluster.Records.Elsewhere(box.ID, box.NodeID)) {
		return // the sandbox is already deleted, or only a stale copy ended
	}
	ns.cluster.Index.Apply(e, now)
	if change == "resumed" || change == "rolled_back" || change == "arrived" {
		ns.networks.Restored(box.ID)
	}
	if box.State.Ended() {
		ns.cluster.Orphans.Ended(box.ID)
	}
}

// markMissing marks the sandboxes that a node's full report omits as lost. It skips those indexed under the current registration, because
// the report may predate them, and those that are recovered from a replica.
func (ns *Manager) markMissing(node types.NodeID, epoch int64, named map[types.SandboxID]struct{}, now time.Time) []cluster.Event {
	missing := ns.cluster.Index.OnNode(node, func(e *cluster.Entry) bool {
		switch _, ok := named[e.Sandbox.ID]; {
		case ok || isOver(e) || ns.cluster.Records.IsLostAtHome(e.Sandbox.ID):
		case !ns.reportMayPredate(e, epoch, now):
			return true
		case ns.cluster.Limits.Standalone: // the next full report may be far off
			ns.cluster.Orphans.QueueRecheck(e.Sandbox.ID, node)
		}
		return false
	})
	var events []cluster.Event
	for _, id := range missing {
		ns.cluster.Index.Change(id, now, func(e *cluster.Entry) bool {
			if e.Sandbox.NodeID != node || isOver(e) || ns.reportMayPredate(e, epoch, now) {
				return false
			}
			e.StateBeforeLoss, e.Sandbox.Cause, e.Sandbox.Interrupted, e.Sandbox.RecoveryPoint = "", types.CauseHostFailure, false, types.RecoveryPoint{}
			e.Sandbox.State, e.Sandbox.Reason, e.Sandbox.EndedAt = types.StateLost, cluster.LostReason, now.UTC()
			if ns.cluster.Limits.Standalone { // it ended or moved while this control plane was not watching
				e.Sandbox = cluster.AsDeleted(&e.Sandbox)
				return true
			}
			events = append(events, cluster.Event{Time: now.UTC(), Type: "lost", NodeID: node, SandboxID: id, Message: cluster.LostReason})
			return true
		})
	}
	return events
}

// isOver reports whether a sandbox has ended, and its node has nothing from which it could return.
func isOver(e *cluster.Entry) bool {
	return e.Sandbox.State.Ended() && !cluster.IsLostWithNode(e) && !e.Sandbox.Recoverable()
}

// reportAge is the maximum age of a report on arrival.
const reportAge = 10 * time.Second

// reportMayPredate reports whether a full report may predate a sandbox. A standalone control plane receives many full reports under one registration,
// so it also checks the sandbox's age.
func (ns *Manager) reportMayPredate(e *cluster.Entry, epoch int64, now time.Time) bool {
	return e.Epoch == epoch && (!ns.cluster.Limits.Standalone || now.Sub(e.Sandbox.StartedAt) <= reportAge)
}

func changeEvent(change *nodev1.Change, box types.Sandbox, now time.Time) cluster.Event {
	e := cluster.Event{
		Time: wire.TimeFromWire(change.GetTime()), Type: change.GetType(), NodeID: box.NodeID, SandboxID: box.ID, Project: box.Project,
		Sequence: change.GetSequence(), Message: cmp.Or(change.GetMessage(), box.Reason),
		Fields: map[string]string{"state": string(box.State), "template": box.TemplateName, "template_id": string(box.TemplateID)}, Metadata: box.Metadata,
	}
	if box.Cause != "" {
		e.Fields["cause"] = string(box.Cause)
	}
	if box.Resumes > 0 {
		e.Fields["resumes"] = strconv.FormatInt(box.Resumes, 10)
	}
	if e.Type == "started" || e.Type == "resumed" {
		e.Fields["milli_cpu"], e.Fields["memory_bytes"] = strconv.FormatInt(box.Resources.MilliCPU, 10), strconv.FormatInt(box.Resources.MemoryBytes, 10)
	}
	if e.Type == "recovered" {
		e.Fields["recovered_from"] = box.RecoveredFrom.UTC().Format(time.RFC3339)
	} else if box.RecoveryPoint.Exists() && (e.Type == "checkpointed" || box.Recoverable()) {
		e.Fields["recovery_point_at"] = box.RecoveryPoint.At.UTC().Format(time.RFC3339)
	}
	if e.Type == "timeout_set" && !box.EndAt.IsZero() {
		e.Fields["end_at"] = box.EndAt.UTC().Format(time.RFC3339)
	}
	e.Time = cmp.Or(e.Time, now)
	if e.Message == "" {
		e.Message = fmt.Sprintf("sandbox is %s", box.State)
	}
	return e
}
