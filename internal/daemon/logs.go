package daemon

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/daemonlog"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
	"github.com/cloister-dev/cloister/internal/rpc/link"
)

// openLog returns the daemon's logger and the source from which its output can be read back. If that is not stored, a copy goes to memory.
func openLog(l telemetry.Logging) (*slog.Logger, daemonlog.Source, error) {
	log, err := telemetry.NewLogger(l)
	if err != nil {
		return nil, nil, err
	}
	if place, ok := daemonlog.OfWriter(l.Writer); ok {
		return log, place, nil
	}
	ring := new(daemonlog.Ring)
	l.Writer = ring
	retained, err := telemetry.NewLogger(l)
	if err != nil {
		return nil, nil, err
	}
	return slog.New(slog.NewMultiHandler(log.Handler(), retained.Handler())), ring, nil
}

// withLog adds the daemon's log to a member's artifact handler. Other nodes can reach that handler too, but only servers may read the log.
func (p *process) withLog(artifacts http.Handler) http.Handler {
	log := fromMember(daemonlog.Handler(p.ownLog), types.RoleServer)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == daemonlog.Path {
			log.ServeHTTP(w, r)
		} else {
			artifacts.ServeHTTP(w, r)
		}
	})
}

// clusterLogs finds the logs of a cluster's daemons for the API.
type clusterLogs struct {
	server *serverRole
	// stopped is closed when the API shuts down, which would otherwise wait for followers.
	stopped chan struct{}
	stop    func()
}

func newClusterLogs(s *serverRole) *clusterLogs {
	stopped := make(chan struct{})
	return &clusterLogs{s, stopped, sync.OnceFunc(func() { close(stopped) })}
}

// ServerName returns the name of the server's host.
func (c *clusterLogs) ServerName() string { return c.server.host.cfg.NodeName }

// Of returns the log of a member.
func (c *clusterLogs) Of(m types.Member, name string) daemonlog.Source {
	rs := c.server.host
	if m.Role == types.RoleServer || rs.node != nil && m == (types.Member{Role: types.RoleNode, ID: string(rs.node.agent.NodeID())}) {
		return untilStopped{rs.ownLog, c.stopped}
	}
	return untilStopped{daemonlog.Remote{Name: string(m.Role) + " " + name, Client: c.server.cluster.hub.BulkClient(m), BaseURL: link.BaseURL}, c.stopped}
}

// untilStopped is a log source that fails when a channel is closed.
type untilStopped struct {
	source  daemonlog.Source
	stopped <-chan struct{}
}

// Copy implements daemonlog.Source.
func (u untilStopped) Copy(ctx context.Context, q daemonlog.Query, to io.Writer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-u.stopped:
			cancel(errdefs.Unavailablef("the server is stopping"))
		case <-ctx.Done():
		}
	}()
	if err := u.source.Copy(ctx, q, to); err != nil {
		return err
	}
	return context.Cause(ctx)
}
