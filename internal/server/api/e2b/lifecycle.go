package e2b

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// kind converts E2B's memory flag, which defaults to true, to a checkpoint kind.
func kind(memory *bool) types.CheckpointKind {
	if memory != nil && !*memory {
		return types.CheckpointFiles
	}
	return types.CheckpointMemory
}

type pauseBody struct {
	Memory              *bool `json:"memory"`
	RequireHealthyGuest bool  `json:"requireHealthyGuest"`
}

// healthTimeout is how long a strict pause waits for the guest agent.
const healthTimeout = 10 * time.Second

// checkGuest fails if a running sandbox's agent does not respond. It leaves errors about the sandbox's state to the pause.
func (h *sandboxHandler) checkGuest(ctx context.Context, id types.SandboxID) error {
	if box, err := h.sandboxes.Get(ctx, id); err != nil || box.State != types.StateRunning {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	if err := h.guests.Ping(ctx, id); err != nil && !errors.Is(err, errdefs.ErrConflict) {
		return fmt.Errorf("requireHealthyGuest: %w", err)
	}
	return nil
}

func (h *sandboxHandler) pause(w http.ResponseWriter, r *http.Request) error {
	var body pauseBody
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	if body.RequireHealthyGuest {
		if err := h.checkGuest(r.Context(), id); err != nil {
			return err
		}
	}
	_, err = h.sandboxes.Pause(r.Context(), id, kind(body.Memory))
	if errors.Is(err, errdefs.ErrConflict) && !errors.Is(err, sandboxes.ErrAlreadyPaused) { // the SDKs take any 409 for "already paused"
		return errdefs.Invalidf("%s", err.Error())
	}
	if err != nil {
		return err
	}
	return httpio.Empty(w)
}

// connectBody is the body of connect and resume. If Memory is false, a paused sandbox boots from its files.
type connectBody struct {
	Timeout  *int64 `json:"timeout" maximum:"2147483647"`
	Memory   *bool  `json:"memory"`
	CPUCount *int64 `json:"cpuCount" maximum:"1000000"`
	MemoryMB *int64 `json:"memoryMB" maximum:"1073741824"`
	// AutoPause only applies to resume.
	AutoPause *bool `json:"autoPause"`
}

func (b connectBody) request() (sandboxes.ConnectRequest, error) {
	life, err := lifetime("timeout", *b.Timeout)
	return sandboxes.ConnectRequest{Timeout: life, Cold: b.Memory != nil && !*b.Memory}, err
}

func (h *sandboxHandler) connect(w http.ResponseWriter, r *http.Request) error {
	body := connectBody{}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	if body.Timeout == nil {
		body.Timeout = new(int64(defaultTimeout))
	}
	return h.connectFor(w, r, body)
}

func (h *sandboxHandler) connectLegacy(w http.ResponseWriter, r *http.Request) error {
	var body connectBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.Timeout == nil {
		return errdefs.Invalidf("timeout is missing: expected a number of seconds")
	}
	return h.connectFor(w, r, body)
}

// connectFor responds with 201 if it resumed the sandbox, and with 200 if the sandbox was running. It never shortens the timeout of a
// running sandbox.
func (h *sandboxHandler) connectFor(w http.ResponseWriter, r *http.Request, body connectBody) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	req, err := body.request()
	if err != nil {
		return err
	}
	if err := h.resizePaused(r, id, &body, req.Timeout); err != nil {
		return err
	}
	box, resumed, err := h.sandboxes.Connect(r.Context(), id, req)
	if err != nil {
		return err
	}
	status := http.StatusOK
	if resumed {
		status = http.StatusCreated
	}
	return httpio.JSON(w, status, h.sandboxToWire(r, box))
}

// resume is the legacy form of connect. It only accepts paused sandboxes.
func (h *sandboxHandler) resume(w http.ResponseWriter, r *http.Request) error {
	body := connectBody{}
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	if body.Timeout == nil {
		body.Timeout = new(int64(defaultTimeoutOld))
	}
	req, err := body.request()
	if err != nil {
		return err
	}
	if err := h.resizePaused(r, id, &body, req.Timeout); err != nil {
		return err
	}
	req.AutoPause = body.AutoPause
	box, err := h.sandboxes.Resume(r.Context(), id, req)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusCreated, h.sandboxToWire(r, box))
}

// forkWire is the outcome of one fork. Exactly one field is set.
type forkWire struct {
	Sandbox *sandboxWire   `json:"sandbox,omitempty"`
	Error   *forkErrorWire `json:"error,omitempty"`
}

type forkErrorWire struct {
	Code      int    `json:"code"`
	Message   string `json:"message"`
	ErrorCode string `json:"error_code,omitempty"`
}

type forkBody struct {
	Count   *int64 `json:"count" maximum:"100"`
	Timeout *int64 `json:"timeout" maximum:"2147483647"`
}

func (h *sandboxHandler) fork(w http.ResponseWriter, r *http.Request) error {
	var body forkBody
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	req := sandboxes.ForkRequest{Count: 1, Timeout: defaultTimeoutOld * time.Second}
	if body.Count != nil {
		if *body.Count < 1 || *body.Count > sandboxes.MaxForks {
			return errdefs.Invalidf("count %d: must be 1 to %d", *body.Count, sandboxes.MaxForks)
		}
		req.Count = int(*body.Count)
	}
	if body.Timeout != nil {
		if req.Timeout, err = lifetime("timeout", *body.Timeout); err != nil {
			return err
		}
	}
	forks, err := h.sandboxes.Fork(r.Context(), id, req)
	if err != nil {
		return err
	}
	out := make([]forkWire, 0, len(forks))
	period := h.retention.SandboxPeriod(id)
	for _, f := range forks {
		if f.Err == nil {
			f.Err = h.retainNew(r.Context(), f.Sandbox.ID, period)
		}
		out = append(out, h.forkToWire(r, f))
	}
	httpio.SetCreated(r, sandboxes.ForkIDs(forks)...)
	return httpio.JSON(w, http.StatusCreated, out)
}

func (h *sandboxHandler) forkToWire(r *http.Request, f sandboxes.Fork) forkWire {
	if f.Err != nil {
		return forkWire{Error: &forkErrorWire{Code: httpio.Status(f.Err), Message: httpio.Message(f.Err), ErrorCode: errdefs.CodeOf(f.Err)}}
	}
	box := h.sandboxToWire(r, f.Sandbox)
	return forkWire{Sandbox: &box}
}
