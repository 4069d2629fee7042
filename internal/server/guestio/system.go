package guestio

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

// Usage is a guest's own view of its resource use. Sizes are in bytes.
type Usage struct {
	CPUCount    int64   `json:"cpu_count"`
	CPUPercent  float64 `json:"cpu_used_pct"`
	MemoryTotal int64   `json:"mem_total"`
	MemoryUsed  int64   `json:"mem_used"`
	MemoryCache int64   `json:"mem_cache"`
	DiskTotal   int64   `json:"disk_total"`
	DiskUsed    int64   `json:"disk_used"`
}

// systemTimeout limits a request for usage, and a password change.
const systemTimeout = time.Minute

// Usage returns the guest's current resource use.
func (g *Guest) Usage(ctx context.Context) (Usage, error) {
	ctx, cancel := context.WithTimeout(ctx, systemTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, agentURL+"/metrics", http.NoBody)
	if err != nil {
		return Usage{}, err
	}
	resp, err := g.send(r)
	if err != nil {
		return Usage{}, err
	}
	defer func() { _ = resp.Body.Close() }() // only read
	var u Usage
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxErrorBody)).Decode(&u); err != nil {
		return Usage{}, g.wrapError(err)
	}
	return u, nil
}

// maxPassword is in bytes.
const maxPassword = 256

// SetPassword changes a user's password with chpasswd. The guest must be opened as root. Errors: ErrInvalid, ErrConflict if chpasswd fails.
func (g *Guest) SetPassword(ctx context.Context, user, password string) error {
	if len(password) > maxPassword || strings.ContainsFunc(password, unicode.IsControl) {
		return errdefs.Invalidf("password: must be at most %d bytes, without control characters", maxPassword)
	}
	ctx, cancel := context.WithTimeout(ctx, systemTimeout)
	defer cancel()
	stream, err := g.process.Start(ctx, &process.StartRequest{Process: &process.ProcessConfig{
		Cmd: "/bin/sh", Args: []string{"-c", `printf '%s\n' "$ENTRY" | PATH=$PATH:/usr/sbin:/sbin chpasswd`},
		Envs: map[string]string{"ENTRY": user + ":" + password}, // other users could read an argument
	}})
	if err != nil {
		return g.wrapError(err)
	}
	defer func() { _ = stream.Close() }() // only read
	for stream.Receive() {
		switch end := stream.Msg().GetEvent().GetEnd(); {
		case end == nil:
		case end.GetExitCode() == 0:
			return nil
		default:
			return errdefs.Conflictf("set the password of %s: chpasswd exited with status %d", user, end.GetExitCode())
		}
	}
	return g.wrapError(cmp.Or(stream.Err(), io.ErrUnexpectedEOF))
}
