package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/audit"
)

// hostsPath lists the hosts of a cluster. Below it, ROLE/ID is the Agent of one host.
const hostsPath = Path + "/hosts"

// maxQueries limits the hosts that a Relay queries concurrently.
const maxQueries = 64

// Relay connects root on the server to the agents of the cluster. It must be served only on the Unix socket.
type Relay struct {
	// Hosts returns the server and the members, with the names and versions that the server knows.
	Hosts func(context.Context) ([]Host, error)
	// Client returns a client whose requests go to a host's daemon.
	Client func(Host) *http.Client
	// Finish raises the cluster's formats.
	Finish func(context.Context) error
	// Audit records each request that changes a host.
	Audit func(audit.Record)
}

// Handle adds the relay's routes to mux.
func (rl Relay) Handle(mux *http.ServeMux) {
	for pattern, serve := range map[string]func(*http.Request) (any, error){
		"GET " + hostsPath: rl.list, hostsPath + "/{role}/{id}": rl.forward, "POST " + finishPath: rl.finish,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			out, err := serve(r)
			if err != nil {
				http.Error(w, err.Error(), httpio.Status(err))
				return
			}
			_ = json.NewEncoder(w).Encode(out) // the client may have disconnected
		})
	}
}

func (rl Relay) list(r *http.Request) (any, error) {
	hosts, err := rl.Hosts(r.Context())
	var queries errgroup.Group
	queries.SetLimit(maxQueries)
	for i := range hosts {
		queries.Go(func() error { rl.describe(r.Context(), &hosts[i]); return nil })
	}
	return hosts, errors.Join(err, queries.Wait())
}

// describe adds what a host's agent reports, or the reason why it does not respond. It does not wait for a host that is known to be
// unreachable.
func (rl Relay) describe(ctx context.Context, h *Host) {
	const notConnected = "it is not connected: run the command again when it is back"
	if h.Unreachable {
		h.Obstacle = notConnected
		return
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var st Status
	switch err := (endpoint{rl.Client(*h), Path}).call(ctx, http.MethodGet, url.Values{"plan": {"true"}}, nil, &st); {
	case err == nil:
		h.Version, h.Architecture, h.Digest, h.Obstacle = st.Host.Version, st.Host.Architecture, st.Host.Digest, st.Host.Obstacle
		h.Commands, h.Reloads = st.Host.Commands, st.Host.Reloads
	case errors.Is(err, errdefs.ErrUnavailable):
		h.Obstacle, h.Unreachable = notConnected, true
	default:
		h.Obstacle = "it cannot report its state: " + err.Error()
	}
}

func (rl Relay) forward(r *http.Request) (any, error) {
	hosts, err := rl.Hosts(r.Context())
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(hosts, func(h Host) bool { return string(h.Role) == r.PathValue("role") && h.ID == r.PathValue("id") })
	if at < 0 {
		return nil, errdefs.Conflictf("the host is no longer in the cluster")
	}
	var st Status
	q := r.URL.Query()
	err = endpoint{rl.Client(hosts[at]), Path}.call(r.Context(), r.Method, q, r.Body, &st)
	if r.Method != http.MethodGet {
		record := audit.Record{
			Time: time.Now(), Key: "local", Role: types.KeyRoot, Operation: r.Method + " " + Path,
			On: hosts[at].String(), Made: q.Get("version") + " sha256:" + q.Get("digest"), Status: http.StatusOK,
		}
		if err != nil {
			record.Status, record.Reason = httpio.Status(err), err.Error()
		}
		rl.Audit(record)
	}
	return st, err
}
