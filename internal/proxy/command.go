package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// uploadBudget limits the memory of all buffered uploads that are larger than a command.
const uploadBudget = 256 << 20

// continues reports whether the proxy continues a request on behalf of its client, and so buffers its body of the given length. A client
// that names the call does that itself. The caller must call release if it reports true.
func (f *forwarder) continues(dest *destination, method string, length int64, h fields) (release func(), ok bool) {
	if dest.port != GuestAgentPort || dest.tokenless || length > resume.MaxBody(dest.path) || length < 0 && resume.IsFile(dest.path) {
		return nil, false
	}
	if base, _ := resume.Split(dest.path); base != "" || !resume.Supports(method, dest.path, h.Get("Content-Type")) ||
		h.Get(resume.CallHeader) != "" || h.Get("Expect") != "" || h.Get("Upgrade") != "" {
		return nil, false
	}
	if length <= resume.MaxRequest {
		return func() {}, true
	}
	return func() { f.uploads.Release(length) }, f.uploads.TryAcquire(length)
}

// Commands returns the number of open command and terminal streams that would fail if the proxy stopped.
func (p *Proxy) Commands() int { return int(p.forwarder.commands.Load()) }

// countCommand counts a request in Commands until end is called.
func (f *forwarder) countCommand(dest *destination, h fields) (end func()) {
	if dest.port != GuestAgentPort || !resume.IsStream(dest.path) || h.Get(resume.CallHeader) != "" {
		return func() {}
	}
	f.commands.Add(1)
	return func() { f.commands.Add(-1) }
}

// command is a call for the agent's processes or files, which follows its sandbox across broken connections.
type command struct {
	forwarder *forwarder
	owner     openRequest
	dest      destination

	mu        sync.Mutex
	transport *http.Transport
}

// send sends r with a buffered body. Its error is a *dialError only if the agent has not received r.
func (c *command) send(r *http.Request, body []byte) (*http.Response, error) {
	// The caller's context may have a hook for interim responses, which must not outlive the request.
	ctx, cancel := context.WithCancel(context.Background())
	context.AfterFunc(r.Context(), cancel)
	r = r.WithContext(ctx)
	t := &resume.Transport{Next: c, Ready: c.ready, Final: func(_ *http.Request, err error) bool { return isUnsent(err) }}
	return t.Send(r, body)
}

func isUnsent(err error) bool { return errors.As(err, new(*dialError)) }

// RoundTrip sends one attempt to the sandbox's last known node.
func (c *command) RoundTrip(r *http.Request) (*http.Response, error) {
	c.mu.Lock()
	transport := c.transport
	c.mu.Unlock()
	if !c.forwarder.guests.isCurrent(c.dest.id, transport) { // its connection must not return to a closed pool
		r = r.WithContext(r.Context())
		r.Close = true
	}
	return transport.RoundTrip(r)
}

// ready waits until the sandbox runs, unless its state ends the streams.
func (c *command) ready(ctx context.Context) bool {
	f := c.forwarder
	route, err := f.router.Route(ctx, c.dest.id)
	for err == nil && route.State != types.StateRunning && route.KeepsStreams() {
		route, err = f.router.Await(ctx, c.dest.id, route)
	}
	if err != nil {
		return ctx.Err() == nil && !errors.Is(err, errdefs.ErrNotFound) // without a server, the last route may still be right
	}
	if route.State != types.StateRunning || ctx.Err() != nil {
		return false
	}
	dest := c.dest
	dest.route = route
	to, fail := f.guests.move(dest, c.owner)
	if fail != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.transport = to.transport
	return true
}

// isCurrent reports whether a transport is the sandbox's current pool.
func (g *guests) isCurrent(id types.SandboxID, transport *http.Transport) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	gu := g.byID[id]
	return gu != nil && gu.transport == transport
}

// isFollowUp reports whether the request belongs to a call that the client continues itself. It neither waits nor resumes a sandbox. The
// client repeats it after 503, and gives up after 502.
func (t *target) isFollowUp() bool {
	return t.port == GuestAgentPort && strings.HasPrefix(t.path, resume.Prefix+"/")
}

// notFollowing is notServing for a follow-up.
func notFollowing(t target, r types.Route) *failure {
	switch {
	case !r.KeepsStreams():
		return notFound(t, nil)
	case r.State != types.StateRunning || r.Frozen():
		return overdue(t, r.State, nil)
	}
	return nil
}

// bufferCommand reads the body of a command into ex.command. A longer body is forwarded like any other.
func (ex *exchange) bufferCommand(r *http.Request) error {
	if ex.upload == nil {
		ex.command = []byte{}
		return nil
	}
	body, err := readBody(io.LimitReader(ex.upload, resume.MaxBody(ex.dest.path)+1), r.ContentLength)
	if int64(len(body)) > resume.MaxBody(ex.dest.path) {
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), ex.upload))
	} else {
		ex.command = body
	}
	return err
}

// readBody is io.ReadAll with one allocation for a known length.
func readBody(r io.Reader, length int64) ([]byte, error) {
	body := bytes.NewBuffer(make([]byte, 0, max(length, 0)+bytes.MinRead))
	_, err := body.ReadFrom(r)
	return body.Bytes(), err
}
