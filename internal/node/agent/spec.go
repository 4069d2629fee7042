package agent

import (
	"maps"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Limits of a create request.
const (
	maxMetadataBytes = 64 << 10
	maxEnvBytes      = 1 << 20
	maxKeyBytes      = 256
	maxTimeout       = 10 * 365 * 24 * time.Hour
)

// mergeEnv merges two environments. The upper one takes precedence.
func mergeEnv(lower, upper map[string]string) map[string]string {
	if len(lower) == 0 {
		return upper
	}
	both := maps.Clone(lower)
	maps.Copy(both, upper)
	return both
}

// createSpec is a validated create request.
type createSpec struct {
	template types.TemplateID
	name     string
	pool     poolKey
	metadata map[string]string
	timeout  time.Duration // 0 means never
	secure   bool
	internet bool
	egress   *types.EgressRules
	key      string
	custom   bool // the size is not the template's
	guest    types.GuestSettings
	from     checkpoint.Manifest // of pool.Checkpoint; filled in by createOnce
	sources  transfer.Sources    // sources for what the node lacks

	autoPause     bool
	autoPauseKind types.CheckpointKind
	autoResume    bool
	idleTimeout   bool
	attempt       string
	ports         types.Ports
	ownToken      bool
	project       types.Project
	volumes       []types.VolumeMount
	address       string // overlay address; filled in by create
	engine        types.Engine
	arrivedAt     time.Time // when the server received the request
}

func fromWireCreate(r *agentv1.CreateRequest) (*createSpec, error) {
	o := &createSpec{
		template: types.TemplateID(r.GetTemplateId()), name: r.GetTemplateName(),
		metadata: r.GetMetadata(), guest: wire.GuestFromWire(r.GetGuest()), secure: r.GetSecure(), internet: r.GetAllowInternet(), key: r.GetIdempotencyKey(), custom: r.GetCustomSize(),
		pool:      poolKey{Digest: r.GetImageDigest(), Size: wire.ResourcesFromWire(r.GetResources()), Checkpoint: r.GetCheckpointId()},
		autoPause: r.GetAutoPause(), autoPauseKind: wire.CheckpointKind(r.GetAutoPauseKind()),
		sources:    sourcesOf(r),
		autoResume: r.GetAutoResume(), idleTimeout: r.GetIdleTimeout(), ports: wire.PortsFromWire(r.GetPorts()), ownToken: r.GetOwnToken(), attempt: r.GetAttempt(),
		project: types.ParseProject(r.GetProject()), volumes: wire.MountsFromWire(r.GetVolumes()), engine: types.Engine(r.GetEngine()),
		arrivedAt: time.Now().Add(-r.GetWaited().AsDuration()),
	}
	template := o.guest
	o.guest.Env = mergeEnv(o.guest.Env, r.GetEnv())
	if o.pool = withEngine(o.pool, o.engine, o.project); o.prestartsProcesses(&template) {
		o.pool.Settings = encodeSettings(template)
	}
	if !o.engine.SavesMemory() { // also for a resume that enables auto-pause
		o.autoPauseKind = types.CheckpointFiles
	}
	o.egress = wire.EgressFromWire(r.GetEgress())
	o.internet = o.internet && o.egress == nil
	if err := o.egress.Check(); err != nil {
		return nil, err
	}
	if !store.IsDigest(o.pool.Digest) {
		return nil, errdefs.Invalidf("image digest %.80q: expected sha256: and 64 hex digits; is the template built?", o.pool.Digest)
	}
	if s := o.pool.Size; s.MilliCPU <= 0 || s.MemoryBytes <= 0 || s.DiskBytes <= 0 {
		return nil, errdefs.Invalidf("resources of %d millicores, %d bytes of memory, %d bytes of disk: each must be above zero",
			s.MilliCPU, s.MemoryBytes, s.DiskBytes)
	}
	if n := sizeOf(o.metadata); n > maxMetadataBytes {
		return nil, errdefs.Invalidf("metadata of %d bytes: expected at most %d", n, maxMetadataBytes)
	}
	if n := sizeOf(o.guest.Env); n > maxEnvBytes {
		return nil, errdefs.Invalidf("environment of %d bytes: expected at most %d", n, maxEnvBytes)
	}
	if o.pool.Checkpoint != "" {
		if err := checkpoint.CheckID(o.pool.Checkpoint); err != nil {
			return nil, err
		}
	}
	if n := len(o.key); n > maxKeyBytes {
		return nil, errdefs.Invalidf("idempotency key of %d bytes: expected at most %d", n, maxKeyBytes)
	}
	if r.GetTimeout() == nil {
		return o, nil
	}
	var err error
	if o.timeout, err = fromWireTimeout(r.GetTimeout()); err == nil && o.timeout == 0 {
		err = errdefs.Invalidf("timeout of 0: set a positive timeout, or omit it for a sandbox that never expires")
	}
	return o, err
}

func fromWireTimeout(d *durationpb.Duration) (time.Duration, error) {
	if err := d.CheckValid(); err != nil {
		return 0, errdefs.Invalidf("timeout: %v", err)
	}
	if t := d.AsDuration(); t >= 0 && t <= maxTimeout {
		return t, nil
	}
	return 0, errdefs.Invalidf("timeout of %v: expected 0 to %v", d.AsDuration(), maxTimeout)
}

func sizeOf(m map[string]string) (n int) {
	for k, v := range m {
		n += len(k) + len(v)
	}
	return n
}
