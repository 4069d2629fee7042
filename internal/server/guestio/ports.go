package guestio

import (
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// maxSockets limits how much of a socket table is read, in bytes.
	maxSockets = 4 << 20
	// portsTimeout limits reading the socket tables.
	portsTimeout = 10 * time.Second
)

// Ports returns the sorted TCP ports on which a sandbox listens, except the agent's. The call does not count as activity, so an open
// console page does not prevent an idle timeout. Errors: ErrNotFound, ErrConflict if the sandbox is not running, ErrUnavailable.
func (d *Connector) Ports(ctx context.Context, id types.SandboxID) ([]uint16, error) {
	if d.dial == nil {
		return nil, errNoDialer()
	}
	ctx, cancel := context.WithTimeout(ctx, portsTimeout)
	defer cancel()
	g, err := d.connect(ctx, id, "")
	if err != nil {
		return nil, err
	}
	defer g.Close()
	var tables strings.Builder
	for _, name := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		resp, err := g.Read(ctx, name, nil)
		if tables.Len() > 0 && errors.Is(err, errdefs.ErrNotFound) {
			break // a kernel without IPv6
		}
		if err != nil {
			return nil, err
		}
		_, err = io.Copy(&tables, io.LimitReader(resp.Body, maxSockets))
		if err := errors.Join(err, resp.Body.Close()); err != nil {
			return nil, g.wrapError(err)
		}
	}
	return listening(tables.String()), nil
}

// listening parses /proc/net/tcp, whose first fields are the slot, the local address, the remote address and the state.
func listening(tables string) []uint16 {
	const listens = "0A"
	ports := []uint16{}
	for line := range strings.Lines(tables) {
		fields := strings.Fields(line)
		if len(fields) < 4 || fields[3] != listens {
			continue
		}
		_, digits, _ := strings.Cut(fields[1], ":")
		if port, err := strconv.ParseUint(digits, 16, 16); err == nil && port != types.AgentPort && port != types.DockerMirrorPort {
			ports = append(ports, uint16(port))
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}
