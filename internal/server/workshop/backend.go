package workshop

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

// backend manages the machines of a workshop, which are either sandboxes or VMs.
type backend interface {
	// create creates a machine for a participant and sets p.Machine.
	create(ctx context.Context, w *types.Workshop, p *types.Participant) error
	// start starts a participant's machine, and reports whether it still exists.
	start(ctx context.Context, w *types.Workshop, p *types.Participant) (there bool, err error)
	// ready reports whether the guest agent of a started machine can be used. It fails if waiting would not help.
	ready(ctx context.Context, p *types.Participant) (bool, error)
	// restart ends all processes and retains the files. start must follow.
	restart(ctx context.Context, p *types.Participant) error
	// stop pauses or shuts down the machine and retains its data. Both stop and remove are idempotent.
	stop(ctx context.Context, p *types.Participant) error
	remove(ctx context.Context, p *types.Participant) error
	// state returns the machine's state, or "" if it does not exist.
	state(ctx context.Context, p *types.Participant) string
}

func (ws *Manager) backend(w *types.Workshop) backend {
	if w.Image != "" {
		return vmBackend{ws.cfg.VMs}
	}
	return sandboxBackend{ws.cfg.Control}
}

// State returns the state of a participant's machine, or "" if there is none.
func (ws *Manager) State(ctx context.Context, w *types.Workshop, p *types.Participant) string {
	if p.Machine == "" {
		return ""
	}
	return ws.backend(w).state(types.InProject(ctx, w.Project), p)
}

// unless returns err, or nil if err is one of the given kinds.
func unless(err error, kinds ...error) error {
	for _, kind := range kinds {
		if errors.Is(err, kind) {
			return nil
		}
	}
	return err
}

// seatInterval is the default interval between the recovery points of a seat.
const seatInterval = "5m"

// sandboxBackend implements backend with sandboxes.
type sandboxBackend struct{ *sandboxes.Manager }

func (b sandboxBackend) create(ctx context.Context, w *types.Workshop, p *types.Participant) error {
	about := map[string]string{types.KeyWorkshop: w.ID, types.KeyParticipant: p.ID, "workshop": w.Name}
	if name := cmp.Or(p.Name, p.Mail); name != "" {
		about["participant"] = name
	}
	seat := hash(w.ID + p.Token)[:20] // unlike the seat's number, it is not assigned again after a restore
	left, err := b.List(ctx, sandboxes.ListQuery{Metadata: map[string]string{types.KeySeat: seat}})
	left.Sandboxes = slices.DeleteFunc(left.Sandboxes, func(box types.Sandbox) bool { return box.Gone() || box.State == types.StateStopping })
	if err == nil && len(left.Sandboxes) > 0 { // the server created it, but a crash or a restore has lost the record
		p.Machine = string(left.Sandboxes[0].ID)
		_, err := b.start(ctx, w, p)
		return err
	}
	box, err := b.Create(ctx, sandboxes.CreateRequest{
		Template: w.Template, Metadata: about, Seat: seat, Timeout: wire.Never, Secure: true, AllowInternet: true, Egress: w.Egress, Reserve: w.ID,
		CheckpointEvery: seatInterval,
	})
	p.Machine = string(box.ID)
	return err
}

func (b sandboxBackend) start(ctx context.Context, _ *types.Workshop, p *types.Participant) (bool, error) {
	if p.Machine == "" {
		return false, nil
	}
	box, err := b.Get(ctx, types.SandboxID(p.Machine))
	switch {
	case errors.Is(err, errdefs.ErrNotFound), err == nil && box.State.Ended() && !b.MayReturn(&box):
		return false, nil
	case err != nil || box.State == types.StateRunning:
	case box.State.Ended():
		_, err = b.Recover(ctx, box.ID, sandboxes.RecoverRequest{Timeout: wire.Never})
	default:
		_, _, err = b.Connect(ctx, box.ID, sandboxes.ConnectRequest{Timeout: wire.Never})
	}
	return true, err
}

func (sandboxBackend) ready(context.Context, *types.Participant) (bool, error) { return true, nil }

func (b sandboxBackend) restart(ctx context.Context, p *types.Participant) error {
	if _, err := b.start(ctx, nil, p); err != nil && b.state(ctx, p) != string(types.StatePaused) {
		return err
	}
	_, err := b.Restart(ctx, types.SandboxID(p.Machine))
	if errors.Is(err, errdefs.ErrUnsupported) { // its node is older than 0.4
		_, err = b.Pause(ctx, types.SandboxID(p.Machine), types.CheckpointFiles)
	}
	return err
}

func (b sandboxBackend) stop(ctx context.Context, p *types.Participant) error {
	_, err := b.PauseFor(ctx, types.SandboxID(p.Machine), types.CauseWorkshop, "its workshop has stopped it")
	return unless(err, errdefs.ErrNotFound, errdefs.ErrConflict)
}

func (b sandboxBackend) remove(ctx context.Context, p *types.Participant) error {
	if p.Machine == "" {
		return nil
	}
	return unless(b.Kill(ctx, types.SandboxID(p.Machine)), errdefs.ErrNotFound)
}

func (b sandboxBackend) state(ctx context.Context, p *types.Participant) string {
	box, err := b.Get(ctx, types.SandboxID(p.Machine))
	if err != nil {
		return ""
	}
	return string(box.State)
}

// vmBackend implements backend with VMs.
type vmBackend struct{ *vms.Manager }

// UserName is the participant's login on a VM.
const UserName = "user"

// vmRequest returns the part of the create request that all VMs of a workshop share.
func vmRequest(w *types.Workshop) *vms.Request {
	return &vms.Request{
		Image: w.Image, CPUs: int(w.Size.MilliCPU / 1000), MemoryBytes: w.Size.MemoryBytes, DiskBytes: w.Size.DiskBytes, AutoStart: true, Reserve: w.ID, Egress: w.Egress,
	}
}

func (s vmBackend) create(ctx context.Context, w *types.Workshop, p *types.Participant) error {
	first := types.FirstBoot{User: UserName, UserData: w.UserData}
	password, err := vms.NewPassword(&first, true)
	if err != nil {
		return err
	}
	ask := vmRequest(w)
	ask.Name, ask.First = w.Name+"-"+p.ID, first
	v, err := s.Create(ctx, ask)
	if errors.Is(err, errdefs.ErrConflict) { // the name is taken
		ask.Name += "-" + strings.ToLower(rand.Text()[:6])
		v, err = s.Create(ctx, ask)
	}
	p.Machine, p.Password = string(v.ID), password
	return err
}

func (s vmBackend) start(ctx context.Context, _ *types.Workshop, p *types.Participant) (bool, error) {
	if p.Machine == "" {
		return false, nil
	}
	v, err := s.Get(ctx, p.Machine)
	if errors.Is(err, errdefs.ErrNotFound) {
		return false, nil
	}
	if err != nil || !v.Status.State.Off() {
		return true, err
	}
	_, err = s.Command(ctx, p.Machine, types.VMStart, 0)
	return true, unless(err, errdefs.ErrConflict) // it is already starting
}

func (s vmBackend) ready(ctx context.Context, p *types.Participant) (bool, error) {
	v, err := s.Get(ctx, p.Machine)
	switch state := v.Status.State; {
	case err != nil || state == types.VMStopping || state == types.VMStopped:
		return false, err
	case state != types.VMRunning:
		return false, errdefs.Conflictf("VM %s is %s: %s", v.Name, state, v.Status.Reason)
	case v.Readiness == types.VMNoAgent:
		return false, errdefs.Conflictf("VM %s has no guest agent", v.Name)
	}
	return v.Readiness != types.VMBooting, nil
}

func (s vmBackend) restart(ctx context.Context, p *types.Participant) error {
	_, err := s.Command(ctx, p.Machine, types.VMRestart, stopGrace)
	return err
}

func (s vmBackend) stop(ctx context.Context, p *types.Participant) error {
	_, err := s.Command(ctx, p.Machine, types.VMStop, stopGrace)
	return unless(err, errdefs.ErrNotFound, errdefs.ErrConflict)
}

func (s vmBackend) remove(ctx context.Context, p *types.Participant) error {
	if p.Machine == "" {
		return nil
	}
	return unless(s.Delete(ctx, p.Machine), errdefs.ErrNotFound)
}

func (s vmBackend) state(ctx context.Context, p *types.Participant) string {
	v, err := s.Get(ctx, p.Machine)
	if err != nil {
		return ""
	}
	return string(v.Status.State)
}
