package e2b

import (
	"errors"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// defaultRefresh is the default duration of a refresh, in seconds.
const defaultRefresh = 15

// lifetime converts a number of seconds from now. It accepts 0.
func lifetime(name string, n int64) (time.Duration, error) {
	if n < 0 {
		return 0, errdefs.Invalidf("%s %d: must be 0 or more seconds", name, n)
	}
	return httpio.Seconds(name, n)
}

// notRunning converts the conflict for a paused sandbox to the 404 that E2B returns.
func notRunning(err error) error {
	if errors.Is(err, errdefs.ErrConflict) {
		return errdefs.NotFoundf("%v", err)
	}
	return err
}

type timeoutBody struct {
	Timeout *int64 `json:"timeout" maximum:"2147483647"`
}

// setTimeout can also shorten the timeout. With 0, it expires immediately.
func (h *sandboxHandler) setTimeout(w http.ResponseWriter, r *http.Request) error {
	var body timeoutBody
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.Timeout == nil {
		return errdefs.Invalidf("timeout is missing: expected a number of seconds")
	}
	life, err := lifetime("timeout", *body.Timeout)
	if err != nil {
		return err
	}
	if _, err := h.sandboxes.SetTimeout(r.Context(), id, life); err != nil {
		return notRunning(err)
	}
	return httpio.Empty(w)
}

type refreshBody struct {
	Duration *int64 `json:"duration" maximum:"2147483647"`
}

// refresh never shortens the timeout.
func (h *sandboxHandler) refresh(w http.ResponseWriter, r *http.Request) error {
	var body refreshBody
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	if body.Duration == nil {
		body.Duration = new(int64(defaultRefresh))
	}
	life, err := lifetime("duration", *body.Duration)
	if err != nil {
		return err
	}
	if _, err := h.sandboxes.Extend(r.Context(), id, life); err != nil {
		return notRunning(err)
	}
	return httpio.Empty(w)
}
