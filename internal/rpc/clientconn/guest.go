package clientconn

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem/filesystemconnect"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// maxMessage limits one message from a guest agent, in bytes.
const maxMessage = 64 << 20

// Guest is a client of one sandbox's guest agent.
type Guest struct {
	Sandbox client.Sandbox
	// URL is the agent's base URL, without a trailing slash.
	URL string
	// Notify, if set, is told why a running command waits. It is called from another goroutine.
	Notify func(text string)
	user   string
	http   *http.Client
	// api is queried for the sandbox's state if the agent stops responding.
	api     *client.Client
	process processconnect.ProcessClient
	files   filesystemconnect.FilesystemClient
}

// Guest connects to a sandbox's agent, acting as the given guest user. Errors: ErrConflict if the sandbox is not running and a request
// would not resume it.
func (c *Conn) Guest(ctx context.Context, id, user string) (*Guest, error) {
	s, err := c.API.GetSandbox(ctx, id)
	if err != nil {
		return nil, c.Check(err)
	}
	if !servesRequests(&s) {
		hint := ""
		if s.State == "paused" {
			hint = "; resume it with `cloister sandbox resume " + id + "`"
		} else if s.Recoverable {
			hint = "; `cloister sandbox recover " + id + "` returns it to its recovery point"
		}
		return nil, errdefs.Conflictf("sandbox %s is %s%s%s", id, s.State, because(s.Reason), hint)
	}
	return c.Open(ctx, s, user)
}

// servesRequests reports whether a sandbox is running, or will be while the proxy holds a request.
func servesRequests(s *client.Sandbox) bool {
	switch s.State {
	case "running", "resuming", "migrating":
		return true
	case "pausing", "paused":
		route := types.Route{State: types.SandboxState(s.State), Cause: types.Cause(s.Cause), Interrupted: s.Interrupted}
		return s.AutoResume || route.Outlook() == types.OutlookInterrupted
	}
	return false
}

// Open is like Guest for an already fetched, running sandbox. The first call may query the daemon for its proxy's URL.
func (c *Conn) Open(ctx context.Context, s client.Sandbox, user string) (*Guest, error) {
	if s.Secure && s.AccessToken == "" {
		return nil, errdefs.Deniedf("%s", c.viewOnlyMessage("sandboxes"))
	}
	base, err := c.PortURL(ctx, s.ID, guestPort)
	if err != nil {
		return nil, err
	}
	hc := &http.Client{Transport: &guestTransport{next: c.http.Transport, token: s.AccessToken, user: user}}
	g := &Guest{Sandbox: s, URL: base, user: user, http: hc, api: c.API, files: filesystemconnect.NewFilesystemClient(hc, base, connect.WithReadMaxBytes(maxMessage))}
	resuming := &resume.Transport{Next: hc.Transport, Final: neverStarted, Waiting: g.reportReconnect}
	g.process = processconnect.NewProcessClient(&http.Client{Transport: resuming}, base, connect.WithReadMaxBytes(maxMessage))
	return g, nil
}

func (g *Guest) reportReconnect() {
	if g.Notify != nil {
		g.Notify(fmt.Sprintf("sandbox %s is unreachable; reconnecting for up to %.0f minutes", g.Sandbox.ID, resume.Timeout.Minutes()))
	}
}

// neverStarted reports whether a new command failed before it reached the proxy, as it does with wrong settings.
func neverStarted(r *http.Request, err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	unsent := ok && op.Op != "read" && op.Op != "write" || errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(tls.RecordHeaderError))
	return unsent && resume.IsStream(r.URL.Path)
}

// Do sends a request to the agent. A non-2xx response is a *client.APIError.
func (g *Guest) Do(req *http.Request) (*http.Response, error) { return success(g.http.Do(req)) }

// States in which a sandbox may still have its processes.
var (
	errPaused  = errors.New("paused")
	errPausing = errors.New("pausing")
	errLost    = errors.New("lost")
)

// stoppedError returns an error that describes the sandbox's state, or nil if it is running or the state is unknown.
func (g *Guest) stoppedError(ctx context.Context) error {
	const timeout = 2 * time.Second // the API learns of a stop with a short delay
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	for ctx.Err() == nil {
		s, err := g.api.GetSandbox(ctx, g.Sandbox.ID)
		switch {
		case client.IsNotFound(err):
			return fmt.Errorf("sandbox %s has ended", g.Sandbox.ID)
		case err != nil:
			return nil
		case s.State == "paused" && s.PausedKind != "files":
			return fmt.Errorf("sandbox %s is %w%s", s.ID, errPaused, because(s.Reason))
		case s.State == "pausing":
			return fmt.Errorf("sandbox %s is %w%s", s.ID, errPausing, because(s.Reason))
		case s.State == "lost":
			return fmt.Errorf("sandbox %s is %w%s", s.ID, errLost, because(s.Reason))
		case s.State != "running" && s.State != "resuming" && s.State != "migrating":
			return fmt.Errorf("sandbox %s is %s%s", s.ID, s.State, because(s.Reason))
		}
		retry.Wait(ctx, timeout/20)
	}
	return nil
}

func because(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}

// guestTransport adds the access token and the user to each request.
type guestTransport struct {
	next        http.RoundTripper
	token, user string
}

func (t *guestTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if t.token != "" {
		r.Header.Set("X-Access-Token", t.token)
	}
	if t.user != "" {
		r.Header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(t.user+":")))
	}
	return t.next.RoundTrip(r)
}
