// Package guestio gives the API access to the terminals, files, ports and SSH of a sandbox. The SDKs call the guest agent directly instead.
//
// It calls the agent over a connection through the sandbox's node, and stores no state. A terminal keeps running when the browser or the
// server disconnects, and is reattached by its PID. The agent's responses are untrusted and are passed on only as bytes, text and error
// kinds. All types are safe for concurrent use.
package guestio

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"net"
	"net/http"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem/filesystemconnect"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// Dial connects to a port of a sandbox on a node.
type Dial func(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error)

// Connector opens connections to the guest agents of sandboxes.
type Connector struct {
	control *sandboxes.Manager
	routing *routing.Router
	dial    Dial

	sshServer sshServer
}

// New returns a connector for the sandboxes of a cluster. If dial is nil, every connection fails with ErrUnsupported.
func New(c *sandboxes.Manager, r *routing.Router, dial Dial, readSSHServer ReadBinary) *Connector {
	return &Connector{control: c, routing: r, dial: dial, sshServer: sshServer{read: readSSHServer}}
}

// maxMessage limits one message from an agent, in bytes.
const maxMessage = 16 << 20

// Guest is a connection to the agent of one sandbox.
type Guest struct {
	id      types.SandboxID
	node    types.NodeID
	http    *http.Client
	process processconnect.ProcessClient
	files   filesystemconnect.FilesystemClient
	done    func()
}

// Open connects to a sandbox as the given user, or as the template's default user. It resumes a paused sandbox that has auto-resume
// enabled. The sandbox counts as active until Close. Errors: ErrNotFound, ErrConflict if it is not running, ErrUnavailable.
func (d *Connector) Open(ctx context.Context, id types.SandboxID, user string) (*Guest, error) {
	if d.dial == nil {
		return nil, errNoDialer()
	}
	if _, err := d.control.Wake(ctx, id); err != nil {
		return nil, err
	}
	g, err := d.connect(ctx, id, user)
	if err != nil {
		return nil, err
	}
	hangUp, used := g.done, d.routing.Usage.Use(id)
	g.done = func() { hangUp(); used() }
	return g, nil
}

// Ping checks that the agent of a running sandbox responds. Errors: ErrNotFound, ErrConflict if it is not running, ErrUnavailable.
func (d *Connector) Ping(ctx context.Context, id types.SandboxID) error {
	if d.dial == nil {
		return errNoDialer()
	}
	g, err := d.connect(ctx, id, "")
	if err != nil {
		return err
	}
	defer g.Close()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, agentURL+"/health", http.NoBody)
	if err != nil {
		return err
	}
	resp, err := g.http.Do(req)
	if err != nil {
		return g.wrapError(err)
	}
	return resp.Body.Close()
}

func errNoDialer() error {
	return errdefs.Unsupportedf("this server cannot connect to sandboxes; send the request to the cluster's server")
}

// connect connects to a sandbox without resuming it or marking it active.
func (d *Connector) connect(ctx context.Context, id types.SandboxID, user string) (*Guest, error) {
	box, err := d.control.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	way := &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			now, err := d.routing.Route(ctx, id) // it may have moved
			if err != nil {
				return nil, err
			}
			return d.dialAfterSave(ctx, now.Node, id, types.AgentPort)
		},
	}
	g := &Guest{id: id, node: box.NodeID, http: &http.Client{Transport: authTransport{next: way, token: d.routing.AgentToken(box), user: user}}}
	g.done = way.CloseIdleConnections
	resuming := &resume.Transport{
		Next:  g.http.Transport,
		Final: func(r *http.Request, _ error) bool { return resume.IsStream(r.URL.Path) },
		Ready: func(ctx context.Context) bool {
			route, err := d.routing.Route(ctx, id)
			return err == nil && route.KeepsStreams()
		},
	}
	g.process = processconnect.NewProcessClient(&http.Client{Transport: resuming}, agentURL, connect.WithReadMaxBytes(maxMessage))
	g.files = filesystemconnect.NewFilesystemClient(g.http, agentURL, connect.WithReadMaxBytes(maxMessage))
	return g, nil
}

// agentURL is a placeholder base URL. The transport always dials the sandbox's agent.
const agentURL = "http://sandbox"

// Close closes idle connections and stops counting the sandbox as active.
func (g *Guest) Close() { g.done() }

// authTransport adds the agent's access token and the user to each request.
type authTransport struct {
	next        http.RoundTripper
	token, user string
}

// RoundTrip implements http.RoundTripper.
func (t authTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Close = r.URL.Path == resume.AckPath // it can follow Guest.Close
	if t.token != "" {
		r.Header.Set("X-Access-Token", t.token)
	}
	if t.user != "" {
		r.Header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(t.user+":")))
	}
	return t.next.RoundTrip(r)
}

// wrapError converts an error from the agent or the connection to an error of the matching kind.
func (g *Guest) wrapError(err error) error {
	for _, kind := range []error{errdefs.ErrNotFound, errdefs.ErrConflict} { // already classified by the node
		if errors.Is(err, kind) {
			return err
		}
	}
	said, ok := errors.AsType[*connect.Error](err)
	if !ok || !connect.IsWireError(err) {
		return errdefs.Unavailablef("sandbox %s is unreachable: %v", g.id, err)
	}
	kind := cmp.Or(wire.KindOfCode[said.Code()], errdefs.ErrConflict)
	return &agentError{kind: kind, text: said.Message()}
}

// agentError is an error response from the agent.
type agentError struct {
	kind error
	text string
}

func (e *agentError) Error() string { return e.text }
func (e *agentError) Unwrap() error { return e.kind }

// IsRejected reports whether an error is the agent's response, and not a failure to reach it.
func IsRejected(err error) bool { return errors.As(err, new(*agentError)) }
