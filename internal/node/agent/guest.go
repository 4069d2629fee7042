package agent

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Size limits for guest responses. The guest is untrusted.
const (
	maxGuestHead = 64 << 10
	maxGuestText = 1 << 10
	maxGuestLogs = 4 << 20
)

// guestConn is one HTTP/1.1 connection to a guest agent, for one goroutine at a time. It uses much less memory than an http.Transport
// connection, which matters in a warm pool, and it limits what it reads from the guest.
type guestConn struct {
	conn    net.Conn
	limited io.LimitedReader
	reader  *bufio.Reader
	used    bool // a response has been read from it
}

func newGuestConn(c net.Conn) *guestConn {
	g := &guestConn{conn: c}
	g.limited.R = c
	g.reader = bufio.NewReaderSize(&g.limited, 2<<10)
	return g
}

// close closes the connection. It does nothing if g is nil.
func (g *guestConn) close() {
	if g != nil {
		_ = g.conn.Close() // nothing is buffered
	}
}

// guestResponse is a response of the guest agent.
type guestResponse struct {
	status int
	body   []byte
}

// do sends a request and reads the response. A body over the limit is an error. After an error the connection is unusable.
func (g *guestConn) do(req *http.Request, limit int64) (guestResponse, error) {
	ctx := req.Context()
	stop := context.AfterFunc(ctx, func() { _ = g.conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	a, err := g.exchange(req, limit)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	g.used = g.used || err == nil
	return a, err
}

func (g *guestConn) exchange(req *http.Request, limit int64) (guestResponse, error) {
	g.limited.N = maxGuestHead + limit
	if err := req.Write(g.conn); err != nil {
		return guestResponse{}, err
	}
	resp, err := http.ReadResponse(g.reader, req)
	if err != nil {
		return guestResponse{}, err
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, limit+1))
	_ = resp.Body.Close() // fully read, or the connection is abandoned
	switch {
	case err != nil:
		return guestResponse{}, err
	case int64(len(body)) > limit:
		return guestResponse{}, fmt.Errorf("response exceeds %d bytes", limit)
	case resp.Close:
		return guestResponse{status: resp.StatusCode, body: body}, g.conn.Close()
	}
	return guestResponse{status: resp.StatusCode, body: body}, nil
}

// guestAddr returns the address of a sandbox's guest agent.
func (gs *guests) guestAddr(n *journal.Network) string {
	return netip.AddrPortFrom(n.GuestAddr, gs.cfg.GuestPort).String()
}

// dialAgent connects to the guest agent.
func (gs *guests) dialAgent(ctx context.Context, in *instance) (net.Conn, error) {
	r := in.record()
	gs.cpu.Requested(in.id)
	return gs.dial(ctx, "tcp", gs.guestAddr(&r.Network))
}

// connectGuest opens a connection to the guest agent.
func (gs *guests) connectGuest(ctx context.Context, in *instance) (*guestConn, error) {
	c, err := gs.dialAgent(ctx, in)
	if err != nil {
		return nil, err
	}
	return newGuestConn(c), nil
}

// guestRequest builds a request to the guest agent.
func guestRequest(ctx context.Context, method, path, token string, body []byte) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://sandbox"+path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("build request %s %s: %w", method, path, err)
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if token != "" {
		req.Header.Set("X-Access-Token", token)
	}
	return req, nil
}

// awaitGuest waits until the guest agent responds, and returns the connection.
func (gs *guests) awaitGuest(ctx context.Context, in *instance) (*guestConn, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, gs.cfg.GuestTimeout, errGuestTimeout)
	defer cancel()
	var last error
	for try := 0; ; try++ {
		g, err := gs.tryGuest(ctx, in, try)
		if err == nil {
			return g, nil
		}
		if ctx.Err() == nil {
			last = err
		}
		// Back off from 1 ms to 20 ms in steps of 0.5 ms. A guest starts in 20 to 70 ms, and each attempt is cheap.
		if retry.Wait(ctx, min(20*time.Millisecond, time.Millisecond+time.Duration(try)*time.Millisecond/2)) {
			continue
		}
		cause := context.Cause(ctx)
		if errors.Is(cause, errGuestTimeout) {
			return nil, errdefs.Unavailablef("sandbox %s: the guest agent did not respond within %v (last error: %v)", in.id, gs.cfg.GuestTimeout, last)
		}
		return nil, fmt.Errorf("wait for the guest agent of sandbox %s: %w", in.id, cause)
	}
}

var errGuestTimeout = errors.New("the guest did not respond")

// tryGuest runs one health check. A lost SYN is retransmitted only after a second, so early attempts have a short connect timeout. It grows
// for the sake of busy hosts. An accepted connection gets the full timeout, because the agent would still process an abandoned request.
func (gs *guests) tryGuest(ctx context.Context, in *instance, try int) (*guestConn, error) {
	const longest = 2 * time.Second
	return gs.pingGuest(ctx, in, min(longest, 50*time.Millisecond<<min(try/4, 6)), longest)
}

// pingGuest checks the guest agent's health and returns the connection.
func (gs *guests) pingGuest(ctx context.Context, in *instance, toConnect, timeout time.Duration) (*guestConn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	connecting, connected := context.WithTimeout(ctx, toConnect)
	g, err := gs.connectGuest(connecting, in)
	connected()
	if err != nil {
		return nil, err
	}
	if err := checkHealth(ctx, g); err != nil {
		g.close()
		return nil, err
	}
	return g, nil
}

func checkHealth(ctx context.Context, g *guestConn) error {
	req, err := guestRequest(ctx, http.MethodGet, "/health", "", nil)
	if err != nil {
		return err
	}
	ans, err := g.do(req, maxGuestText)
	if err == nil && ans.status/100 != 2 {
		err = fmt.Errorf("GET /health: status %d", ans.status)
	}
	return err
}

// initBody is the body of POST /init.
type initBody struct {
	AccessToken    string            `json:"accessToken,omitempty"`
	EnvVars        map[string]string `json:"envVars,omitempty"`
	DefaultUser    string            `json:"defaultUser,omitempty"`
	DefaultWorkdir string            `json:"defaultWorkdir,omitempty"`
	OwnHome        bool              `json:"ownHome,omitempty"`
	Timestamp      time.Time         `json:"timestamp"`
	Hostname       string            `json:"hostname,omitempty"`
	Resolvers      []netip.Addr      `json:"resolvers,omitempty"`
	Hosts          map[string]string `json:"hosts,omitempty"`
	SandboxID      string            `json:"sandboxId,omitempty"`
	TemplateID     string            `json:"templateId,omitempty"`
	CABundle       string            `json:"caBundle,omitempty"`
	Warm           bool              `json:"warm,omitempty"`
	Services       []string          `json:"services,omitempty"`
	DockerMirror   string            `json:"dockerMirror"` // also if empty, which replaces that of a former node
	// KeepStreams lets clients continue the commands that were open before the restore.
	KeepStreams bool `json:"keepStreams,omitempty"`
}

// identityOf returns the settings that do not depend on who claims the sandbox. Each of them makes the guest agent write files.
func (gs *guests) identityOf(id types.SandboxID, template types.TemplateID) initBody {
	return initBody{
		Timestamp: now(), Hostname: string(id), Resolvers: gs.resolvers(), SandboxID: string(id), TemplateID: string(template),
		DockerMirror: gs.cfg.DockerMirror,
	}
}

// omitSent omits the settings that the guest agent has already received. The agent keeps the values of omitted fields.
func (b *initBody) omitSent(told *initBody) {
	if b.SandboxID != told.SandboxID {
		return
	}
	b.SandboxID, b.Hostname = "", "" // chosen by the node, and unchanged
	if slices.Equal(b.Resolvers, told.Resolvers) {
		b.Resolvers = nil // the user may have edited the file
	}
	if b.TemplateID == told.TemplateID {
		b.TemplateID = ""
	}
}

// sendIdentity sends a warm sandbox its identity in advance, so that the claim has less to do. It also warms up the code path that the claim
// uses in the guest agent.
func (gs *guests) sendIdentity(ctx context.Context, in *instance, g *guestConn, template types.TemplateID) error {
	r := in.record()
	known, err := gs.requiredToken(&r, "")
	if err != nil {
		return err
	}
	b := gs.identityOf(r.ID, template)
	b.Warm = r.Source != ""      // only restored processes can be warmed up
	body, err := json.Marshal(b) //nolint:gosec // it holds no token
	if err != nil {
		return fmt.Errorf("encode identity of sandbox %s: %w", in.id, err)
	}
	if err := postInit(ctx, g, known, body); err != nil {
		return fmt.Errorf("send identity to sandbox %s: %w", in.id, err)
	}
	in.setSentInit(&b)
	in.setResolvers(b.Resolvers)
	return nil
}

// settingsFor returns the guest agent's settings and the token that authorizes sending them.
func (gs *guests) settingsFor(r *journal.Record) (b initBody, known string, err error) {
	b = gs.identityOf(r.ID, r.TemplateID)
	again := r.State == types.StateResuming || r.State == types.StateMigrating
	if !again || !isLiveMove(r) && r.PausedKind != types.CheckpointMemory { // otherwise the restored agent already has them
		b.EnvVars, b.DefaultUser, b.DefaultWorkdir = gs.envOf(r), cmp.Or(r.Guest.User, "user"), r.Guest.WorkDir
		if b.DefaultWorkdir == "" {
			b.DefaultWorkdir, b.OwnHome = homeOf(b.DefaultUser), r.Guest.OwnHome
		}
	} else {
		b.Hostname, b.SandboxID, b.TemplateID = "", "", ""
		b.KeepStreams = isLiveMove(r) || r.Cause.KeepsStreams()
	}
	if r.Network.Aliased { // peers must reach a server that binds to the host name
		b.Hosts = map[string]string{string(r.ID): r.Address}
	} else if r.Address != "" {
		b.Hosts = map[string]string{string(r.ID): r.Network.GuestAddr.String()}
	}
	if r.Egress.Injects() {
		b.CABundle, _ = gs.egressCA.Load().(string)
	}
	b.CABundle = gs.cfg.ExtraCA + b.CABundle
	if r.Secure {
		if b.AccessToken, err = gs.token(r); err != nil {
			return b, "", err
		}
	}
	known, err = gs.requiredToken(r, b.AccessToken)
	return b, known, err
}

// requiredToken returns the token that the guest agent requires until it receives its own. In a copy, that is the token of the source sandbox.
func (gs *guests) requiredToken(r *journal.Record, own string) (string, error) {
	switch {
	case r.KnownToken != "":
		return r.KnownToken, nil
	case r.TokenOf != "":
		return gs.derivedToken(r.TokenOf)
	}
	return own, nil
}

// homeOf returns a user's conventional home directory.
func homeOf(user string) string {
	if user == "root" {
		return "/root"
	}
	return "/home/" + user
}

// initGuest sends the settings in the sandbox's record to the guest agent. If a reused connection is stale, it reconnects once.
func (gs *guests) initGuest(ctx context.Context, in *instance, g *guestConn) error {
	defer func() { g.close() }()
	r := in.record()
	b, known, err := gs.settingsFor(&r)
	if err != nil {
		return err
	}
	if b.Services, err = gs.servicesOf(ctx, &r); err != nil {
		return fmt.Errorf("find the services of sandbox %s: %w", in.id, err)
	}
	told := in.takeSentInit()
	told.Resolvers = r.Resolvers
	b.omitSent(&told)
	body, err := json.Marshal(b) //nolint:gosec // the token is for the guest agent
	if err != nil {
		return fmt.Errorf("encode settings of sandbox %s: %w", in.id, err)
	}
	for {
		if g == nil {
			if g, err = gs.connectGuest(ctx, in); err != nil {
				return fmt.Errorf("connect to the guest agent of sandbox %s: %w: %w", in.id, errdefs.ErrUnavailable, err)
			}
		}
		stale := g.used
		err = postInit(ctx, g, known, body)
		if err == nil || !stale || ctx.Err() != nil || errors.Is(err, errdefs.ErrUnavailable) {
			break
		}
		g.close()
		g = nil
	}
	if err != nil {
		return fmt.Errorf("set up sandbox %s: %w", in.id, err)
	}
	in.setResolvers(b.Resolvers)
	return nil
}

func postInit(ctx context.Context, g *guestConn, token string, body []byte) error {
	req, err := guestRequest(ctx, http.MethodPost, "/init", token, body)
	if err != nil {
		return err
	}
	ans, err := g.do(req, maxGuestText)
	switch {
	case err != nil:
		return err
	case ans.status == http.StatusBadRequest:
		return errdefs.Invalidf("the guest agent rejected the settings: %s", guestText(ans.body))
	case ans.status/100 != 2:
		return errdefs.Unavailablef("the guest agent responded with status %d: %s", ans.status, guestText(ans.body))
	}
	return nil
}

// guestText returns the message of a guest agent error, quoted and truncated for logging.
func guestText(body []byte) string {
	var e struct {
		Message string `json:"message"`
	}
	if json.Unmarshal(body, &e) != nil || e.Message == "" {
		e.Message = string(body)
	}
	return fmt.Sprintf("%.200q", e.Message)
}

// guestGet returns the body of the guest agent's response to a GET.
func (gs *guests) guestGet(ctx context.Context, in *instance, path string, limit int64) (body []byte, err error) {
	token := ""
	if r := in.record(); r.Secure {
		if token, err = gs.token(&r); err != nil {
			return nil, err
		}
	}
	g, err := gs.connectGuest(ctx, in)
	if err != nil {
		return nil, err
	}
	defer g.close()
	req, err := guestRequest(ctx, http.MethodGet, path, token, nil)
	if err != nil {
		return nil, err
	}
	ans, err := g.do(req, limit)
	if err == nil && ans.status != http.StatusOK {
		err = fmt.Errorf("GET %s: status %d: %s", req.URL.Path, ans.status, guestText(ans.body))
	}
	return ans.body, err
}

// guestLogs reads the guest agent's log.
func (gs *guests) guestLogs(ctx context.Context, in *instance, since time.Time) ([]wire.LogEntry, error) {
	path := "/logs"
	if !since.IsZero() {
		path += "?since=" + url.QueryEscape(since.UTC().Format(time.RFC3339Nano))
	}
	body, err := gs.guestGet(ctx, in, path, maxGuestLogs)
	if err != nil {
		return nil, err
	}
	return parseGuestLogs(body)
}

// token returns the token that the guest agent of a secure sandbox requires.
func (gs *guests) token(r *journal.Record) (string, error) {
	if r.AgentToken != "" {
		return r.AgentToken, nil
	}
	return gs.derivedToken(r.ID)
}

// derivedToken returns the access token of a sandbox whose clients and guest agent share one token.
func (gs *guests) derivedToken(id types.SandboxID) (string, error) {
	secret := gs.secret.Load()
	if secret == nil {
		return "", errdefs.Unavailablef("node %s is not registered with a server yet", gs.node)
	}
	return types.AccessToken(*secret, id), nil
}
