package wire

import (
	"cmp"
	"maps"
	"time"
	"unique"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// GuestToWire encodes guest settings.
func GuestToWire(g types.GuestSettings) *agentv1.GuestSettings {
	w := &agentv1.GuestSettings{Env: g.Env, User: g.User, Workdir: g.WorkDir, OwnHome: g.OwnHome}
	if s := g.Startup; s != nil {
		w.Startup = &agentv1.Startup{Command: s.Command, Ready: s.Ready, Guest: GuestToWire(s.Guest)}
	}
	return w
}

// GuestFromWire decodes guest settings.
func GuestFromWire(w *agentv1.GuestSettings) types.GuestSettings {
	g := types.GuestSettings{Env: maps.Clone(w.GetEnv()), User: w.GetUser(), WorkDir: w.GetWorkdir(), OwnHome: w.GetOwnHome()}
	if s := w.GetStartup(); s != nil {
		g.Startup = &types.Startup{Command: s.GetCommand(), Ready: s.GetReady(), Guest: GuestFromWire(s.GetGuest())}
	}
	return g
}

// CheckpointKind decodes a checkpoint kind. Unspecified means memory.
func CheckpointKind(w agentv1.CheckpointKind) types.CheckpointKind {
	return cmp.Or(map[agentv1.CheckpointKind]types.CheckpointKind{
		agentv1.CheckpointKind_CHECKPOINT_KIND_FILES: types.CheckpointFiles,
	}[w], types.CheckpointMemory)
}

// kindFromWire decodes a checkpoint kind. Unspecified gives "".
func kindFromWire(w agentv1.CheckpointKind) types.CheckpointKind {
	switch w {
	case agentv1.CheckpointKind_CHECKPOINT_KIND_MEMORY:
		return types.CheckpointMemory
	case agentv1.CheckpointKind_CHECKPOINT_KIND_FILES:
		return types.CheckpointFiles
	case agentv1.CheckpointKind_CHECKPOINT_KIND_UNSPECIFIED:
	}
	return ""
}

// SavedKindToWire encodes a checkpoint kind. An empty kind gives Unspecified.
func SavedKindToWire(k types.CheckpointKind) agentv1.CheckpointKind {
	return map[types.CheckpointKind]agentv1.CheckpointKind{
		types.CheckpointMemory: agentv1.CheckpointKind_CHECKPOINT_KIND_MEMORY,
		types.CheckpointFiles:  agentv1.CheckpointKind_CHECKPOINT_KIND_FILES,
	}[k]
}

// Intern interns a string, so that equal strings share memory.
func Intern(s string) string { return unique.Make(s).Value() }

// ResourcesFromWire decodes resources. nil gives the zero value.
func ResourcesFromWire(w *agentv1.Resources) types.Resources {
	return types.Resources{MilliCPU: w.GetMilliCpu(), MemoryBytes: w.GetMemoryBytes(), DiskBytes: w.GetDiskBytes(), GPUs: w.GetGpus(), GPUModel: w.GetGpuModel()}
}

// ResourcesToWire encodes resources.
func ResourcesToWire(r types.Resources) *agentv1.Resources {
	return &agentv1.Resources{MilliCpu: r.MilliCPU, MemoryBytes: r.MemoryBytes, DiskBytes: r.DiskBytes, Gpus: r.GPUs, GpuModel: r.GPUModel}
}

// TimeFromWire decodes a time. nil gives the zero time.
func TimeFromWire(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}

// Milliseconds returns a duration in milliseconds. nil gives 0.
func Milliseconds(d *durationpb.Duration) float64 {
	return float64(d.AsDuration().Microseconds()) / 1000
}

// TimeToWire encodes a time. The zero time gives nil.
func TimeToWire(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}

// TimeoutToWire encodes a timeout. Never gives nil.
func TimeoutToWire(d time.Duration) *durationpb.Duration {
	if d == Never {
		return nil
	}
	return durationpb.New(d)
}

// DurationToWire encodes a duration. 0, which means never in a node's records, gives nil.
func DurationToWire(d time.Duration) *durationpb.Duration {
	if d == 0 {
		return nil
	}
	return durationpb.New(d)
}

// Never is the timeout of a sandbox that does not expire.
const Never time.Duration = -1

// PortsFromWire decodes a port configuration.
func PortsFromWire(w *agentv1.Ports) types.Ports {
	return types.Ports{Closed: w.GetClosed(), Host: Intern(w.GetHost()), HTTPS: types.PortSet(Intern(w.GetHttps()))}
}

// PortsToWire encodes a port configuration. The zero value gives nil.
func PortsToWire(p types.Ports) *agentv1.Ports {
	if p == (types.Ports{}) {
		return nil
	}
	return &agentv1.Ports{Closed: p.Closed, Host: p.Host, Https: string(p.HTTPS)}
}

// KindToWire encodes the checkpoint kind of a request. Empty means memory. Errors: ErrInvalid.
func KindToWire(k types.CheckpointKind) (agentv1.CheckpointKind, error) {
	switch k {
	case "", types.CheckpointMemory:
		return agentv1.CheckpointKind_CHECKPOINT_KIND_MEMORY, nil
	case types.CheckpointFiles:
		return agentv1.CheckpointKind_CHECKPOINT_KIND_FILES, nil
	}
	return 0, errdefs.Invalidf("kind %.40q: expected memory or files", k)
}

// ConfigFromWire decodes an image configuration. nil gives nil.
func ConfigFromWire(w *agentv1.ImageConfig) *types.ImageConfig {
	if w == nil {
		return nil
	}
	return &types.ImageConfig{Entrypoint: w.GetEntrypoint(), Cmd: w.GetCmd(), Labels: w.GetLabels(), User: w.GetUser(), WorkDir: w.GetWorkdir()}
}

// ConfigToWire encodes a build's source and image configuration.
func ConfigToWire(b *types.Build) *agentv1.ImageConfig {
	w := &agentv1.ImageConfig{Source: b.Source}
	if c := b.Config; c != nil {
		w.Entrypoint, w.Cmd, w.Labels, w.User, w.Workdir = c.Entrypoint, c.Cmd, c.Labels, c.User, c.WorkDir
	}
	return w
}
