package guestio

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

// systemTimeout limits a request for usage, and a short command.
const systemTimeout = time.Minute

// Usage returns the guest's current resource use.
func (g *Guest) Usage(ctx context.Context) (types.VMUsage, error) {
	ctx, cancel := context.WithTimeout(ctx, systemTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, agentURL+"/metrics", http.NoBody)
	if err != nil {
		return types.VMUsage{}, err
	}
	resp, err := g.send(r)
	if err != nil {
		return types.VMUsage{}, err
	}
	defer func() { _ = resp.Body.Close() }() // only read
	var u types.VMUsage
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxErrorBody)).Decode(&u); err != nil {
		return types.VMUsage{}, g.wrapError(err)
	}
	u.Time = time.Now()
	return u, nil
}

// maxPassword is in bytes.
const maxPassword = 256

// SetPassword changes a user's password with chpasswd. The guest must be opened as root. Errors: ErrInvalid, ErrConflict if chpasswd fails.
func (g *Guest) SetPassword(ctx context.Context, user, password string) error {
	if len(password) > maxPassword || strings.ContainsFunc(password, unicode.IsControl) {
		return errdefs.Invalidf("password: must be at most %d bytes, without control characters", maxPassword)
	}
	return g.run(ctx, "set the password of "+user+": chpasswd", &process.ProcessConfig{
		Cmd: "/bin/sh", Args: []string{"-c", `printf '%s\n' "$ENTRY" | PATH=$PATH:/usr/sbin:/sbin chpasswd`},
		Envs: map[string]string{"ENTRY": user + ":" + password}, // other users could read an argument
	})
}

// MakeExecutable sets a file's execute permissions. A relative path starts at the home directory. Errors: ErrConflict if chmod fails.
func (g *Guest) MakeExecutable(ctx context.Context, file string) error {
	return g.run(ctx, "make "+file+" executable: chmod", &process.ProcessConfig{Cmd: "/bin/sh", Args: []string{"-c", `cd; chmod +x -- "$0"`, file}})
}

// run runs a command to completion. what names it in an error.
func (g *Guest) run(ctx context.Context, what string, command *process.ProcessConfig) error {
	ctx, cancel := context.WithTimeout(ctx, systemTimeout)
	defer cancel()
	stream, err := g.process.Start(ctx, &process.StartRequest{Process: command})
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
			return &agentError{kind: errdefs.ErrConflict, text: fmt.Sprintf("%s exited with status %d", what, end.GetExitCode())}
		}
	}
	return g.wrapError(cmp.Or(stream.Err(), io.ErrUnexpectedEOF))
}
