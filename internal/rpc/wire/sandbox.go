package wire

import (
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

//nolint:gochecknoglobals // a table, never written
var stateOfWire = map[agentv1.State]types.SandboxState{
	agentv1.State_STATE_CREATING:  types.StateCreating,
	agentv1.State_STATE_RUNNING:   types.StateRunning,
	agentv1.State_STATE_PAUSING:   types.StatePausing,
	agentv1.State_STATE_PAUSED:    types.StatePaused,
	agentv1.State_STATE_RESUMING:  types.StateResuming,
	agentv1.State_STATE_STOPPING:  types.StateStopping,
	agentv1.State_STATE_STOPPED:   types.StateStopped,
	agentv1.State_STATE_MIGRATING: types.StateMigrating,
	agentv1.State_STATE_LOST:      types.StateLost,
	agentv1.State_STATE_FAILED:    types.StateFailed,
	agentv1.State_STATE_DELETED:   types.StateDeleted,
}

//nolint:gochecknoglobals // a table, never written
var wireOfState = func() map[types.SandboxState]agentv1.State {
	out := make(map[types.SandboxState]agentv1.State, len(stateOfWire))
	for w, s := range stateOfWire {
		out[s] = w
	}
	return out
}()

// SandboxFromWire decodes a sandbox that a node reported. It interns the strings that many sandboxes share.
func SandboxFromWire(node types.NodeID, w *agentv1.Sandbox) (types.Sandbox, error) {
	id, err := types.ParseSandboxID(w.GetId())
	if err != nil {
		return types.Sandbox{}, err
	}
	state, ok := stateOfWire[w.GetState()]
	if !ok {
		return types.Sandbox{}, errdefs.Invalidf("sandbox %s: unknown state %d", id, w.GetState())
	}
	s := types.Sandbox{
		ID: id, NodeID: node, State: state, Reason: w.GetReason(), Generation: w.GetGeneration(),
		TemplateID:   types.TemplateID(Intern(w.GetTemplateId())),
		TemplateName: Intern(w.GetTemplateName()),
		Resources:    ResourcesFromWire(w.GetResources()),
		Metadata:     w.GetMetadata(),
		StartedAt:    TimeFromWire(w.GetStartedAt()), EndAt: TimeFromWire(w.GetEndAt()), EndedAt: TimeFromWire(w.GetEndedAt()),
		Secure: w.GetSecure(), AllowInternet: w.GetAllowInternet(), GuestVersion: Intern(w.GetGuestVersion()),
		AutoPause: w.GetAutoPause(), AutoPauseKind: kindFromWire(w.GetAutoPauseKind()),
		PausedAt: TimeFromWire(w.GetPausedAt()), PausedKind: kindFromWire(w.GetPausedKind()), PausedBytes: w.GetPausedBytes(),
		Checkpoint: w.GetCheckpointId(), ImageDigest: Intern(w.GetImageDigest()), Received: w.GetReceived(),
		AutoResume: w.GetAutoResume(), Timeout: w.GetTimeout().AsDuration(), IdleTimeout: w.GetIdleTimeout(), Attempt: w.GetAttempt(),
		FirstTimeout: w.GetFirstTimeout().AsDuration(), Ports: PortsFromWire(w.GetPorts()),
		AgentToken: w.GetAgentToken(), Project: types.ParseProject(Intern(w.GetProject())),
		Volumes: MountsFromWire(w.GetVolumes()), Address: w.GetNetworkAddress(), Engine: types.Engine(Intern(w.GetEngine())),
		EngineVersion: Intern(w.GetEngineVersion()), Egress: EgressFromWire(w.GetEgress()), Resumes: w.GetResumes(),
		RecoveryPoint: recoveryPointFromWire(w.GetRecoveryPoint()), Interrupted: w.GetInterrupted(),
		RecoveredAt: TimeFromWire(w.GetRecoveredAt()), RecoveredFrom: TimeFromWire(w.GetRecoveredFrom()),
		Cause: types.Cause(Intern(w.GetCause())), Damaged: w.GetDamaged(), Loss: lossFromWire(w.GetLoss()),
	}
	s.ConvertLegacy()
	return s, nil
}

// SandboxToWire encodes a sandbox.
func SandboxToWire(s *types.Sandbox) *agentv1.Sandbox {
	return &agentv1.Sandbox{
		Id: string(s.ID), NodeId: string(s.NodeID), TemplateId: string(s.TemplateID), TemplateName: s.TemplateName,
		State: wireOfState[s.State], Reason: s.Reason, Generation: s.Generation, Resources: ResourcesToWire(s.Resources),
		Metadata: s.Metadata, StartedAt: TimeToWire(s.StartedAt), EndAt: TimeToWire(s.EndAt), EndedAt: TimeToWire(s.EndedAt),
		Secure: s.Secure, AllowInternet: s.AllowInternet, GuestVersion: s.GuestVersion,
		AutoPause: s.AutoPause, AutoPauseKind: SavedKindToWire(s.AutoPauseKind),
		PausedAt: TimeToWire(s.PausedAt), PausedKind: SavedKindToWire(s.PausedKind), PausedBytes: s.PausedBytes,
		CheckpointId: s.Checkpoint, ImageDigest: s.ImageDigest, Received: s.Received,
		AutoResume: s.AutoResume, Timeout: DurationToWire(s.Timeout), IdleTimeout: s.IdleTimeout, Attempt: s.Attempt,
		FirstTimeout: DurationToWire(s.FirstTimeout), Ports: PortsToWire(s.Ports), AgentToken: s.AgentToken, Project: string(s.Project),
		Volumes: MountsToWire(s.Volumes), NetworkAddress: s.Address, Engine: string(s.Engine), EngineVersion: s.EngineVersion,
		Egress: EgressToWire(s.Egress), Resumes: s.Resumes,
		RecoveryPoint: recoveryPointToWire(s.RecoveryPoint), Interrupted: s.Interrupted,
		RecoveredAt: TimeToWire(s.RecoveredAt), RecoveredFrom: TimeToWire(s.RecoveredFrom),
		Cause: string(s.Cause), Damaged: s.Damaged, Loss: lossToWire(s.Loss),
	}
}

func recoveryPointFromWire(w *agentv1.RecoveryPoint) types.RecoveryPoint {
	return types.RecoveryPoint{Checkpoint: w.GetCheckpointId(), At: TimeFromWire(w.GetAt()), Kind: kindFromWire(w.GetKind()), Bytes: w.GetBytes()}
}

func recoveryPointToWire(p types.RecoveryPoint) *agentv1.RecoveryPoint {
	if !p.Exists() {
		return nil
	}
	return &agentv1.RecoveryPoint{CheckpointId: p.Checkpoint, At: TimeToWire(p.At), Kind: SavedKindToWire(p.Kind), Bytes: p.Bytes}
}

func lossFromWire(w *agentv1.Loss) types.Loss {
	return types.Loss{At: TimeFromWire(w.GetAt()), Cause: types.Cause(w.GetCause()), Message: w.GetMessage()}
}

func lossToWire(l types.Loss) *agentv1.Loss {
	if l.At.IsZero() {
		return nil
	}
	return &agentv1.Loss{At: TimeToWire(l.At), Cause: string(l.Cause), Message: l.Message}
}
