package agent

import (
	"bytes"
	"context"
	"errors"
	"log/slog"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

func (c *Config) address() string {
	if c.Address == nil {
		return ""
	}
	return c.Address()
}

// register registers the node with the server and receives the settings that it needs to run sandboxes.
func (a *reporter) register(ctx context.Context) (*registration, error) {
	if a.primary {
		a.artifacts.SetEpoch(0)
		a.registered.Store(false) // another server may respond
	}
	ims, err := a.journal.Images(ctx)
	if err != nil {
		return nil, err
	}
	caps, c, withdrawals := a.guests.engine.Caps(), &a.cfg, a.withdrawals.Load()
	req := &nodev1.RegisterRequest{
		NodeId: string(a.node), Name: c.Name, Version: c.Version, Architecture: c.Architecture, Kernel: c.Kernel,
		Engines:  []*nodev1.Engine{{Name: caps.Name, Version: caps.Version, Capabilities: caps.Capabilities}},
		Capacity: wire.ResourcesToWire(a.journal.Totals().Capacity), Labels: c.Labels, MissingEngines: c.MissingEngines, Projects: c.Projects.Names(),
		Address: c.address(), CpuFeatures: c.CPUFeatures, Machine: wire.ResourcesToWire(a.machine), Level: int32(types.CurrentLevel),
	}
	for _, e := range c.Engines {
		req.Engines = append(req.Engines, &nodev1.Engine{Name: e.Name, Version: e.Version, Capabilities: e.Capabilities})
	}
	for _, im := range ims {
		if !a.isDamaged(ctx, im.Digest) {
			req.ImageDigests = append(req.ImageDigests, im.Digest)
		}
	}
	for _, m := range a.saves.List() {
		if !m.Pause {
			req.CheckpointIds = append(req.CheckpointIds, m.ID)
		}
	}
	req.ReplicaIds = a.artifacts.Replicas()
	if c.NetworkPrefixes != nil {
		for _, p := range c.NetworkPrefixes() {
			req.NetworkPrefixes = append(req.NetworkPrefixes, p.String())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	resp, err := a.server.Register(ctx, req)
	if a.primary {
		a.recordDenial(err)
	}
	if err != nil {
		return nil, err
	}
	if err := a.takeSecret(ctx, resp.GetTokenSecret()); err != nil {
		return nil, err
	}
	if a.primary {
		a.takeSettings(resp)
	}
	reg := &registration{epoch: resp.GetEpoch(), acked: resp.GetAcknowledgedSequence(), address: req.GetAddress(), withdrawals: withdrawals}
	reg.full = reg.acked == 0 || withdrawals > 0
	if reg.acked > 0 {
		if err := a.acknowledge(ctx, reg.acked); err != nil {
			return nil, err
		}
	}
	a.log.InfoContext(ctx, "registered", slog.Int64("epoch", reg.epoch), slog.Int64("acknowledged", reg.acked))
	return reg, nil
}

// takeSecret applies the cluster's token secret, and saves it if it has changed.
func (a *reporter) takeSecret(ctx context.Context, secret []byte) error {
	if !a.primary {
		return nil
	}
	if len(secret) < 16 {
		return errdefs.Unavailablef("the server sent a token secret of %d bytes: expected at least 16", len(secret))
	}
	a.guests.secret.Store(&secret)
	if bytes.Equal(a.savedSecret, secret) {
		return nil
	}
	if err := a.saveSecret(bytes.Clone(secret)); err != nil {
		a.log.WarnContext(ctx, "token secret not saved: after a restart, the node cannot create sandboxes until it reaches a server", slog.Any("err", err))
		return nil
	}
	a.savedSecret = secret
	return nil
}

// takeSettings applies what the primary server has sent with a registration.
func (a *reporter) takeSettings(resp *nodev1.RegisterResponse) {
	a.guests.egressCA.Store(resp.GetEgressCa())
	a.registered.Store(true)
	a.artifacts.Transfers.SetGrantKey(resp.GetGrantKey())
	a.artifacts.SetEpoch(resp.GetEpoch())
	if a.cfg.RequireKVM != nil {
		a.cfg.RequireKVM(resp.GetRequireKvm())
	}
	if a.guests.sentries != nil {
		a.guests.sentries.Trust(resp.GetTrustedSentries())
	}
}

func (a *Agent) recordDenial(err error) {
	if e, ok := errors.AsType[*connect.Error](err); ok && e.Code() == connect.CodePermissionDenied {
		a.denial.Store(new("the server rejects this node: " + e.Message()))
	} else if err == nil {
		a.denial.Store(nil)
	}
}

// Denial explains why the server does not let the node register, or returns "".
func (a *Agent) Denial() string {
	if why := a.denial.Load(); why != nil {
		return *why
	}
	return ""
}
