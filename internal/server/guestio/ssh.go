package guestio

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

const (
	// sshTimeout limits installing and starting the SSH server.
	sshTimeout = 2 * time.Minute
	// maxAnnouncement limits the first line of the SSH server, in bytes.
	maxAnnouncement = 128
)

// errNotInstalled means that the guest agent cannot execute the SSH server's file.
var errNotInstalled = errors.New("cannot start the SSH server")

// DialSSH starts an SSH server for one connection in a sandbox, as the given user or the template's, and connects to it. It resumes a
// paused sandbox that has auto-resume enabled. Errors: ErrNotFound, ErrInvalid for an unknown user, ErrConflict, ErrUnavailable.
func (d *Connector) DialSSH(ctx context.Context, id types.SandboxID, user string) (*Conn, error) {
	if strings.Contains(user, ":") {
		return nil, errdefs.Invalidf("user %.40q: a name cannot contain a colon", user)
	}
	g, err := d.Open(ctx, id, user)
	if err != nil {
		return nil, err
	}
	defer g.Close()
	at, err := d.sshServer.start(ctx, g)
	if err != nil {
		return nil, err
	}
	c, err := d.DialPort(ctx, id, at.port)
	if err != nil {
		return nil, err
	}
	if _, err := io.WriteString(c, at.secret); err != nil {
		_ = c.Close()
		return nil, g.wrapError(err)
	}
	return c, nil
}

// announcement is where an SSH server waits for its connection.
type announcement struct {
	port   uint16
	secret string
}

// parseAnnouncement parses the line "PORT SECRET".
func parseAnnouncement(line string) (announcement, error) {
	text, secret, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil || port == 0 || secret == "" || len(line) > maxAnnouncement {
		return announcement{}, errdefs.Conflictf("the SSH server in the sandbox did not start: it printed %.200q", line)
	}
	return announcement{uint16(port), secret}, nil
}

// runSSHServer runs the SSH server at path. ctx must have no deadline, because the agent would kill the process then.
func (g *Guest) runSSHServer(ctx context.Context, path string) (announcement, error) {
	command := &process.ProcessConfig{Cmd: path}
	for _, port := range types.PrivilegedPorts() {
		command.Args = append(command.Args, strconv.Itoa(int(port)))
	}
	ctx, detach := context.WithCancel(ctx)
	defer detach()
	stream, err := g.process.Start(ctx, &process.StartRequest{Process: command, Stdin: new(false)})
	if err != nil {
		return announcement{}, g.wrapError(err)
	}
	defer func() { detach(); _ = stream.Close() }() // the process keeps running
	var line []byte
	for stream.Receive() {
		e := stream.Msg().GetEvent()
		if end := e.GetEnd(); end != nil { // a power failure may have truncated the file
			return announcement{}, fmt.Errorf("%w: %w", errNotInstalled, errdefs.Conflictf("%.200q", end.GetError()))
		}
		line = append(append(line, e.GetData().GetStdout()...), e.GetData().GetStderr()...)
		if text := string(line); strings.Contains(text, "\n") || len(text) > maxAnnouncement {
			return parseAnnouncement(text)
		}
	}
	err = g.wrapError(cmp.Or(stream.Err(), io.ErrUnexpectedEOF))
	switch connect.CodeOf(stream.Err()) { //nolint:exhaustive // wrapError has converted the others
	case connect.CodeUnauthenticated:
		err = errdefs.Invalidf("sandbox %s: %v", g.id, err)
	case connect.CodeInvalidArgument:
		err = fmt.Errorf("%w: %w", errNotInstalled, err)
	}
	return announcement{}, err
}
