package v1

import (
	"context"
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

func (h *sandboxHandler) pause(w http.ResponseWriter, r *http.Request) error {
	var body client.PauseSandboxRequest
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	box, err := h.sandboxes.Pause(r.Context(), id, types.CheckpointKind(body.Kind))
	if err != nil {
		return err
	}
	return h.write(w, r, http.StatusOK, box)
}

// resume is idempotent: it also succeeds for a running sandbox.
func (h *sandboxHandler) resume(w http.ResponseWriter, r *http.Request) error {
	var body client.ResumeSandboxRequest
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	var box types.Sandbox
	if body.TimeoutSeconds == 0 {
		box, err = h.sandboxes.ConnectWithOwnTimeout(r.Context(), id, sandboxes.ConnectRequest{Cold: body.Cold, AllowDamaged: body.AllowDamaged})
	} else {
		box, err = h.resumeFor(r.Context(), id, &body)
	}
	if err != nil {
		return err
	}
	return h.write(w, r, http.StatusOK, box)
}

func (h *sandboxHandler) resumeFor(ctx context.Context, id types.SandboxID, body *client.ResumeSandboxRequest) (types.Sandbox, error) {
	life, err := lifetime(body.TimeoutSeconds)
	if err != nil {
		return types.Sandbox{}, err
	}
	box, _, err := h.sandboxes.Connect(ctx, id, sandboxes.ConnectRequest{Timeout: life, Cold: body.Cold, AllowDamaged: body.AllowDamaged})
	return box, err
}

func (h *sandboxHandler) fork(w http.ResponseWriter, r *http.Request) error {
	var body client.ForkSandboxRequest
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	if body.Count == 0 {
		body.Count = 1
	}
	life, err := lifetimeOrDefault(body.TimeoutSeconds)
	if err != nil {
		return err
	}
	forks, err := h.sandboxes.Fork(r.Context(), id, sandboxes.ForkRequest{Count: body.Count, Timeout: life, Kind: types.CheckpointKind(body.Kind)})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, sandboxes.ForkIDs(forks)...)
	return httpio.JSON(w, http.StatusCreated, each(forks, func(f sandboxes.Fork) client.ForkResult { return h.forkToWire(r, f) }))
}

func (h *sandboxHandler) forkToWire(r *http.Request, f sandboxes.Fork) client.ForkResult {
	if f.Err != nil {
		return client.ForkResult{Error: &client.ErrorResponse{Code: httpio.Status(f.Err), Message: httpio.Message(f.Err), ErrorCode: errdefs.CodeOf(f.Err)}}
	}
	box := h.toWire(f.Sandbox)
	box.AccessToken = h.router.TokensFor(f.Sandbox, httpio.CallerOf(r).Holder(&f.Sandbox)).Access
	return client.ForkResult{Sandbox: &box}
}

func (h *sandboxHandler) rollback(w http.ResponseWriter, r *http.Request) error {
	var body client.RollbackSandboxRequest
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	box, err := h.sandboxes.Rollback(r.Context(), id, body.Snapshot)
	if err != nil {
		return err
	}
	return h.write(w, r, http.StatusOK, box)
}

func (h *sandboxHandler) restart(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	box, err := h.sandboxes.Restart(r.Context(), id)
	if err != nil {
		return err
	}
	return h.write(w, r, http.StatusOK, box)
}

func (h *sandboxHandler) resize(w http.ResponseWriter, r *http.Request) error {
	var body client.Resources
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	box, err := h.sandboxes.Resize(r.Context(), id, types.Resources(body))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, h.toWire(box))
}

func (h *sandboxHandler) mount(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	var body client.VolumeMount
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	box, err := h.sandboxes.Mount(r.Context(), id, mountFromWire(body))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, h.toWire(box))
}

func (h *sandboxHandler) unmount(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	box, err := h.sandboxes.Unmount(r.Context(), id, q.Get("path"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, h.toWire(box))
}

// update changes the metadata.
func (h *sandboxHandler) update(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	var body client.UpdateSandboxRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	box, err := h.sandboxes.SetMetadata(r.Context(), id, body.Metadata)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, h.toWire(box))
}

func (h *sandboxHandler) rotateTokens(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	box, err := h.sandboxes.Get(r.Context(), id)
	if err != nil {
		return err
	}
	if err := h.router.RotateTokens(r.Context(), &box); err != nil {
		return err
	}
	return h.write(w, r, http.StatusOK, box)
}
