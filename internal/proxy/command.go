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

// isCommand reports whether the proxy continues a request on behalf of its client. A client that names the call does that itself.
func isCommand(dest *destination, method string, h fields) bool {
	if dest.port != GuestAgentPort || dest.tokenless {
		return false
	}
	base, _ := resume.Split(dest.path)
	return base == "" && resume.Supports(method, dest.path, h.Get("Content-Type")) && h.Get(resume.CallHeader) == "" && h.Get("Expect") == "" && h.Get("Upgrade") == ""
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
	// cutBy returns why the owner was aborted, or nil.
	cutBy func() error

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
	t.Stopping = func() bool { return errors.Is(c.cutBy(), errShutdown) }
	res, err := t.Send(r, body)
	if err == nil && res.StatusCode == http.StatusOK && resume.IsStream(r.URL.Path) && res.ContentLength < 0 {
		res.Body = &explainedStream{ReadCloser: res.Body, explain: func() []byte { return c.explainLoss(ctx) }}
	}
	return res, err
}

// explainLoss returns the message that ends a stream whose sandbox is lost, or nil if it is not.
func (c *command) explainLoss(ctx context.Context) []byte {
	route, err := c.forwarder.router.Route(ctx, c.dest.id)
	if cut := c.cutBy(); errors.Is(cut, errNodeDown) {
		route, err = c.forwarder.finalRoute(context.WithoutCancel(ctx), c.dest, cut), nil
	}
	if err != nil || route.State != types.StateLost {
		return nil
	}
	if route.Outlook() == types.OutlookUnreachable {
		return resume.Failure(notServing(c.dest.target, route).message)
	}
	return resume.Failure(notFoundSince("it ended while the request was open", route.Reason))
}

// explainedStream ends a broken stream with its cause, if that is known. The SDKs report a broken connection only as "terminated".
type explainedStream struct {
	io.ReadCloser
	explain func() []byte
	end     io.Reader
}

func (s *explainedStream) Read(p []byte) (int, error) {
	if s.end != nil {
		return s.end.Read(p)
	}
	n, err := s.ReadCloser.Read(p)
	if n == 0 && errors.Is(err, resume.ErrBroken) {
		if message := s.explain(); message != nil {
			s.end = bytes.NewReader(message)
			return s.end.Read(p)
		}
	}
	return n, err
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
		return overdue(t, r, nil)
	}
	return nil
}
