package handover

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// callTimeout limits the work for one call on the peer socket.
const callTimeout = time.Minute

// Local has what a proxy needs from the current daemon. Daemon has the same methods, which also work after Withdraw. proxy.Config has
// their contracts.
type Local struct {
	Router interface {
		Route(ctx context.Context, id types.SandboxID) (types.Route, error)
		Await(ctx context.Context, id types.SandboxID, seen types.Route) (types.Route, error)
		Wake(ctx context.Context, id types.SandboxID) (types.Route, error)
	}
	Dialer interface {
		DialGuest(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error)
	}
	Signatures interface {
		SandboxBySignature(ctx context.Context, s types.SignedURL) (types.SandboxID, types.Holder, error)
		Revoked(ctx context.Context, holders []types.Holder) ([]types.Holder, error)
		Listed(h types.Holder) (listed bool, at time.Time)
	}
	// Sync and Node may be nil.
	Sync func(context.Context)
	Node interface {
		Connected() []types.SandboxID
		Disconnect(id types.SandboxID)
		HasDisconnected(id types.SandboxID) bool
	}
}

// message has the arguments or the results of a call.
type message struct {
	ID      types.SandboxID   `json:"id,omitempty"`
	IDs     []types.SandboxID `json:"ids,omitempty"`
	Node    types.NodeID      `json:"node,omitempty"`
	Port    uint16            `json:"port,omitempty"`
	URL     *signedURL        `json:"url,omitempty"`
	Holders []types.Holder    `json:"holders,omitempty"`
	// Routes are encoded proxy.v1.Route messages.
	Routes [][]byte `json:"routes,omitempty"`
	Report *report  `json:"report,omitempty"`
}

// signedURL is types.SignedURL with stable names.
type signedURL struct {
	Path       string          `json:"path"`
	Operation  string          `json:"operation"`
	User       string          `json:"user"`
	Expiration string          `json:"expiration"`
	Signature  string          `json:"signature"`
	Of         types.SandboxID `json:"of"`
}

func (m *message) addRoute(r types.Route) {
	encoded, _ := proto.Marshal(wire.RouteToWire(r)) // its strings are valid
	m.Routes = append(m.Routes, encoded)
}

func (m *message) route(i int) types.Route {
	var r proxyv1.Route
	if i < len(m.Routes) {
		_ = proto.Unmarshal(m.Routes[i], &r) // a daemon wrote it
	}
	return wire.RouteFromWire(&r)
}

// begin starts a call. It is an HTTP request, after which the connection carries a link's response and then the results.
func (d *Daemon) begin(ctx context.Context, name string, in *message) (net.Conn, error) {
	body, err := json.Marshal(in)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://cloister/"+name, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	conn, err := d.dial(ctx)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	_ = req.Write(conn) // the read fails too
	if err = link.ReadResponse(conn); !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = conn.Close() // the call has failed already
		return nil, err
	}
	return conn, nil
}

// call repeats a call whose daemon has failed, because the previous one then takes over again.
func (d *Daemon) call(ctx context.Context, name string, in *message) (out message, err error) {
	for {
		conn, err := d.begin(ctx, name, in)
		if err == nil {
			stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
			err = json.NewDecoder(conn).Decode(&out)
			stop()
			_ = conn.Close() // only read
		}
		if _, answered := errors.AsType[*link.RemoteError](err); answered || err == nil || errors.Is(err, errNoDaemon) || !retry.Wait(ctx, pollInterval) {
			return out, err
		}
	}
}

func (d *Daemon) serveCall(w http.ResponseWriter, r *http.Request) {
	var in, out message
	body, err := io.ReadAll(r.Body)
	conn, _, hijackErr := http.NewResponseController(w).Hijack()
	if hijackErr != nil {
		return
	}
	defer func() { _ = conn.Close() }() // the caller notices an incomplete response
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()
	var guest net.Conn
	switch err = errors.Join(err, json.Unmarshal(body, &in)); {
	case err != nil:
	case r.URL.Path == "/report" && in.Report != nil:
		out = d.receive(ctx, &in)
	case d.Local.Router == nil:
		err = errdefs.Unavailablef("this host no longer has a proxy")
	case r.URL.Path == "/dial":
		guest, err = d.DialGuest(ctx, in.Node, in.ID, in.Port)
	default:
		out, err = d.answer(ctx, r.URL.Path, &in)
	}
	_ = link.WriteResponse(conn, err) // the caller may have left
	if err == nil && guest != nil {
		link.Pipe(conn, guest)
	} else if err == nil {
		_ = json.NewEncoder(conn).Encode(out) // likewise
	}
}

func (d *Daemon) answer(ctx context.Context, path string, in *message) (out message, err error) {
	var route types.Route
	switch {
	case path == "/route":
		route, err = d.Route(ctx, in.ID)
		out.addRoute(route)
	case path == "/wake":
		route, err = d.Wake(ctx, in.ID)
		out.addRoute(route)
	case path == "/sync":
		d.Sync(ctx)
	case path == "/revoked":
		out.Holders, err = d.Revoked(ctx, in.Holders)
	case path == "/signature" && in.URL != nil:
		out.Holders = []types.Holder{""}
		out.ID, out.Holders[0], err = d.SandboxBySignature(ctx, types.SignedURL(*in.URL))
	default:
		err = errdefs.Unsupportedf("unknown call %.20q", path)
	}
	return out, err
}

// Route returns a sandbox's route.
func (d *Daemon) Route(ctx context.Context, id types.SandboxID) (types.Route, error) {
	if d.moved.Err() == nil {
		if r, err := d.Local.Router.Route(ctx, id); err == nil || d.moved.Err() == nil {
			return r, err
		}
	}
	out, err := d.call(ctx, "route", &message{ID: id})
	return out.route(0), err
}

// Await returns a sandbox's route once it differs from seen.
func (d *Daemon) Await(ctx context.Context, id types.SandboxID, seen types.Route) (types.Route, error) {
	if d.moved.Err() == nil {
		local, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(d.moved, cancel)() //nolint:contextcheck // only a trigger
		if r, err := d.Local.Router.Await(local, id, seen); err == nil || d.moved.Err() == nil {
			return r, err
		}
	}
	for {
		if r, err := d.Route(ctx, id); err != nil || r.Differs(seen) {
			return r, err
		}
		if !retry.Wait(ctx, pollInterval) {
			return seen, ctx.Err()
		}
	}
}

// Wake resumes a sandbox. Drain waits for it.
func (d *Daemon) Wake(ctx context.Context, id types.SandboxID) (types.Route, error) {
	if d.writes.Add(1); !d.closed.Load() {
		r, err := d.Local.Router.Wake(ctx, id)
		if err == nil || !d.closed.Load() {
			d.writes.Add(-1)
			return r, err
		}
	}
	d.writes.Add(-1)
	out, err := d.call(ctx, "wake", &message{ID: id})
	return out.route(0), err
}

// Sync waits until Route has the server's earlier changes.
func (d *Daemon) Sync(ctx context.Context) {
	if d.moved.Err() != nil {
		_, _ = d.call(ctx, "sync", &message{}) // the routes are the best that are available
	} else if d.Local.Sync != nil {
		d.Local.Sync(ctx)
	}
}

// DialGuest connects to a port of a sandbox.
func (d *Daemon) DialGuest(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error) {
	if d.moved.Err() == nil {
		if conn, err := d.Local.Dialer.DialGuest(ctx, node, id, port); err == nil || d.moved.Err() == nil {
			return conn, err
		}
	}
	return d.begin(ctx, "dial", &message{Node: node, ID: id, Port: port})
}

// SandboxBySignature returns the sandbox and the holder of a signed URL.
func (d *Daemon) SandboxBySignature(ctx context.Context, s types.SignedURL) (types.SandboxID, types.Holder, error) {
	if d.moved.Err() == nil {
		return d.Local.Signatures.SandboxBySignature(ctx, s)
	}
	out, err := d.call(ctx, "signature", &message{URL: new(signedURL(s))})
	return out.ID, append(out.Holders, "")[0], err
}

// Revoked returns the holders that may no longer use their tokens.
func (d *Daemon) Revoked(ctx context.Context, holders []types.Holder) ([]types.Holder, error) {
	if d.moved.Err() == nil {
		return d.Local.Signatures.Revoked(ctx, holders)
	}
	out, err := d.call(ctx, "revoked", &message{Holders: holders})
	return out.Holders, err
}

// Listed reports whether a holder is known to be valid. A finishing daemon has no list, so only earlier verdicts count.
func (d *Daemon) Listed(h types.Holder) (listed bool, at time.Time) {
	if d.moved.Err() == nil {
		return d.Local.Signatures.Listed(h)
	}
	return false, time.Time{}
}
