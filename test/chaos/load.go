package chaos

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	// tagKey is the metadata key that identifies a sandbox whose create request got no response.
	tagKey = "chaos"
	// bound is the timeout of every request. It is longer than all of the product's deadlines and than any fault.
	bound = 75 * time.Second
	// longLife is longer than any run, and briefLife shorter than a round.
	longLife, briefLife = time.Hour, 10 * time.Second
	// file is where a sandbox stores the written numbers.
	file = "/tmp/numbers"
	// frontPort is the port of the proxy.
	guestPort, frontPort = 49983, "3002"
)

// errHang means that a request got neither a response nor an error within bound.
var errHang = errors.New("no response or error before the timeout")

// user is a client of the cluster. It calls the server's API and reaches sandboxes through the proxy.
type user struct {
	api   *client.Client
	proxy *harness.Machine
	http  *http.Client
	// memory is the size of each sandbox in bytes. It is a large share of a node, so that admission rejects some requests.
	memory int64
}

func newUser(api *client.Client, proxy *harness.Machine, memory int64) *user {
	return &user{api: api, proxy: proxy, http: proxy.HTTP(), memory: memory}
}

func (u *user) close() {
	u.api.Close()
	u.http.CloseIdleConnections()
}

// do runs one operation on a slot and records the acknowledged result in the ledger.
func (u *user) do(ctx context.Context, l *Ledger, slot int, verb Verb) (Verb, Box, error) {
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	b, ok := l.Get(slot)
	var err error
	switch {
	case !ok:
		verb = Create
		b, err = u.create(ctx, l, slot)
	case verb == End || b.Belief == Doomed:
		verb = End
		err = u.kill(ctx, l, slot, b)
	case verb == Look:
		err = u.look(ctx, l, slot, b)
	case verb == Toggle || b.Belief == Unsure:
		verb = Toggle
		err = u.toggle(ctx, l, slot, b)
	case b.Belief == Paused:
		verb = Rest
	case verb == Write:
		err = u.write(ctx, l, slot, b)
	default:
		err = u.read(ctx, l, slot, b)
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("%w: %w", errHang, err)
	}
	return verb, b, err
}

func (u *user) create(ctx context.Context, l *Ledger, slot int) (Box, error) {
	tag, life, asked := l.Tag(slot), longLife, time.Now()
	if brief(slot) {
		life = briefLife
	}
	metadata := map[string]string{tagKey: tag}
	if network := networkOf(slot); network != "" {
		metadata[types.KeyNetwork] = network
	}
	if checkpointsPeriodically(slot) {
		metadata[types.KeyCheckpointEvery] = "3s"
	}
	s, err := u.api.CreateSandbox(ctx, client.CreateSandboxRequest{
		Metadata: metadata, TimeoutSeconds: int64(life / time.Second), Resources: client.Resources{MemoryBytes: u.memory},
		AutoPause: pauses(slot),
	})
	if err != nil {
		return Box{}, fmt.Errorf("create: %w", err)
	}
	b := Box{ID: s.ID, Tag: tag, Token: s.AccessToken, Belief: Running, Address: s.NetworkAddress, Recovers: checkpointsPeriodically(slot)}
	if life == briefLife {
		b.Ends, b.EndsBy, b.Pauses = asked.Add(life), time.Now().Add(life), pauses(slot)
	}
	l.Set(slot, b)
	return b, nil
}

// delayed reports whether an evacuation has paused a short-lived sandbox, which stops its timeout. Nothing else gives it a recovery point.
func delayed(s *client.Sandbox) bool { return s.Interrupted || !s.RecoveryPointAt.IsZero() }

// errEarly means that a sandbox ended before its timeout.
var errEarly = errors.New("ended before its timeout")

// look checks whether a short-lived sandbox has expired.
func (u *user) look(ctx context.Context, l *Ledger, slot int, b Box) error {
	s, err := u.api.GetSandbox(ctx, b.ID)
	latest := time.Now() // the response can reflect any moment until now
	ended := client.IsNotFound(err) || err == nil && types.SandboxState(s.State).Ended()
	state := types.SandboxState(s.State)
	switch {
	case ended && state == types.StateLost && !b.mayEnd(latest): // it may return with its node
		return nil
	case delayed(&s), state == types.StateLost || b.Pauses && state == types.StatePaused && b.mayEnd(latest):
		return u.kill(ctx, l, slot, b)
	case ended && b.mayEnd(latest):
		l.Drop(slot, true)
		return nil
	case ended, b.Pauses && state == types.StatePaused:
		return errors.Join(fmt.Errorf("%w: by %s: %s %s", errEarly, b.Ends.Sub(latest), s.State, s.Reason), err)
	}
	return err
}

func (u *user) kill(ctx context.Context, l *Ledger, slot int, b Box) error {
	b.Belief = Doomed
	l.Set(slot, b)
	err := u.api.KillSandbox(ctx, b.ID)
	if err == nil || client.IsNotFound(err) { // this may be a retry
		l.Drop(slot, true)
		return nil
	}
	return err
}

func (u *user) toggle(ctx context.Context, l *Ledger, slot int, b Box) error {
	was := b.Belief
	b.Belief = Unsure
	l.Set(slot, b)
	var err error
	if was == Running {
		_, err = u.api.PauseSandbox(ctx, b.ID, "")
		b.Belief, b.Saved = Paused, b.Tried
	} else {
		_, err = u.api.ResumeSandbox(ctx, b.ID, client.ResumeSandboxRequest{TimeoutSeconds: int64(longLife / time.Second)})
		b.Belief = Running
	}
	if err == nil {
		l.Set(slot, b)
	}
	return err
}

func (u *user) write(ctx context.Context, l *Ledger, slot int, b Box) error {
	b.Tried++
	l.Set(slot, b)
	err := u.run(ctx, b, "echo "+strconv.Itoa(b.Tried)+" >> "+file)
	if err == nil {
		b.Written = append(slices.Clip(b.Written), b.Tried)
		l.Set(slot, b)
	}
	return err
}

// errContent means that a sandbox's file differs from the acknowledged writes.
var errContent = errors.New("file differs from the acknowledged writes")

// read compares a sandbox's file with what was written to it.
func (u *user) read(ctx context.Context, l *Ledger, slot int, b Box) error {
	text, err := u.fetch(ctx, b)
	if err != nil {
		return err
	}
	now, _ := l.Get(slot) // the host may have lost power during the request
	b.Reverted = now.Reverted
	if lost, strange := b.missing(text); len(lost)+len(strange) > 0 {
		return fmt.Errorf("%w: missing %v, unexpected %q, after %d writes", errContent, lost, strange, b.Tried)
	}
	return nil
}

// RoundTrip adds the routing and authentication headers for the guest agent.
func (g guest) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("E2b-Sandbox-Id", g.box.ID)
	r.Header.Set("E2b-Sandbox-Port", strconv.Itoa(guestPort))
	r.Header.Set("X-Access-Token", g.box.Token)
	r.Header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte("root:")))
	return g.next.RoundTrip(r)
}

// guest is an HTTP transport to a sandbox's guest agent.
type guest struct {
	box  Box
	next http.RoundTripper
}

const frontURL = "http://127.0.0.1:" + frontPort

// run runs a command in a sandbox, as the E2B SDKs do.
func (u *user) run(ctx context.Context, b Box, script string) error {
	hc := &http.Client{Transport: guest{b, u.http.Transport}}
	stream, err := processconnect.NewProcessClient(hc, frontURL).Start(ctx, &process.StartRequest{
		Process: &process.ProcessConfig{Cmd: "/bin/bash", Args: []string{"-c", script}},
	})
	if err != nil {
		return fmt.Errorf("start a command: %w", err)
	}
	defer func() { _ = stream.Close() }() // the result is already known
	for stream.Receive() {
		if end := stream.Msg().GetEvent().GetEnd(); end != nil && end.GetExited() && end.GetExitCode() == 0 {
			return nil
		} else if end != nil {
			return fmt.Errorf("the command ended with %s", end.GetStatus())
		}
	}
	if err := stream.Err(); err != nil {
		return fmt.Errorf("read the command's stream: %w", err)
	}
	return errors.New("the command's stream closed without an end event")
}

// fetch returns a sandbox's file.
func (u *user) fetch(ctx context.Context, b Box) (string, error) {
	if b.Tried == 0 {
		code, err := u.health(ctx, b)
		if err == nil && code != http.StatusOK {
			err = fmt.Errorf("health: %d", code)
		}
		return "", err
	}
	code, body, err := u.get(ctx, b, "/files?username=root&path="+url.QueryEscape(file))
	switch {
	case err != nil:
		return "", err
	case code == http.StatusNotFound && bytes.Contains(body, []byte(file)): // every write may have failed
		return "", nil
	case code != http.StatusOK:
		return "", fmt.Errorf("read %s: %d: %.200s", file, code, body)
	}
	return string(body), nil
}

func (u *user) health(ctx context.Context, b Box) (int, error) {
	code, _, err := u.get(ctx, b, "/envs") // /health would not resume it
	return code, err
}

// unknown reports whether the proxy responds that the sandbox does not exist or has ended.
func (u *user) unknown(ctx context.Context, b Box) (bool, error) {
	_, body, err := u.get(ctx, b, "/health")
	return bytes.Contains(body, []byte("not found")) || bytes.Contains(body, []byte("is not running")), err
}

func (u *user) get(ctx context.Context, b Box, path string) (int, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, frontURL+path, http.NoBody)
	if err != nil {
		return 0, nil, fmt.Errorf("create request: %w", err)
	}
	resp, err := guest{b, u.http.Transport}.RoundTrip(req)
	if err != nil {
		return 0, nil, fmt.Errorf("get %s: %w", path, err)
	}
	defer func() { _ = resp.Body.Close() }() // only read
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return 0, nil, fmt.Errorf("get %s: %w", path, err)
	}
	return resp.StatusCode, body, nil
}

// event is one entry of a run's timeline.
type event struct {
	Time  time.Time     `json:"time"`
	Round int           `json:"round"`
	What  string        `json:"what"`
	Slot  *int          `json:"slot,omitempty"`
	ID    string        `json:"sandbox_id,omitempty"`
	Fault *Fault        `json:"fault,omitempty"`
	Drain *client.Drain `json:"drain,omitempty"`
	Took  time.Duration `json:"took,omitempty"`
	Err   string        `json:"err,omitempty"`
}

func (e event) String() string {
	raw, err := json.Marshal(e)
	if err != nil {
		return err.Error()
	}
	return string(raw)
}
