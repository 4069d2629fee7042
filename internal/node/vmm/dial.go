package vmm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/loopback"
)

const (
	// QEMU is unprivileged and cannot bind ports below 1024, so those are forwarded from lowPorts plus the port.
	firstUnprivilegedPort, lowPorts = 1024, 64000
)

// Dial connects to a port of the guest. If the port is closed, the connection closes immediately, or is refused if the VM is in an overlay
// network. Errors: ErrNotFound, ErrConflict if the VM is stopped or paused, ErrInvalid, ErrUnavailable.
func (ms *Manager) Dial(ctx context.Context, id types.VMID, port int) (net.Conn, error) {
	m, err := ms.find(id)
	if err != nil {
		return nil, err
	}
	rec, r := m.current()
	switch {
	case port < 1 || port >= lowPorts:
		return nil, errdefs.Invalidf("port %d: expected 1 to %d", port, lowPorts-1)
	case r == nil || rec.Network == nil:
		return nil, errdefs.Conflictf("VM %s is %s: start it first", rec.Name, rec.Status.State)
	}
	if err := checkAwake(&rec); err != nil {
		return nil, err
	}
	at := port
	if port < firstUnprivilegedPort && !rec.inNetwork() {
		at = lowPorts + port
	}
	to := netip.AddrPortFrom(rec.Network.GuestAddr, uint16(at)) //nolint:gosec // checked above
	if !rec.inNetwork() {
		if err := r.open(ctx, to, port); err != nil {
			return nil, err
		}
	}
	c, err := (&net.Dialer{Timeout: qmpTimeout}).DialContext(ctx, "tcp", to.String())
	if rec.inNetwork() && errors.Is(err, syscall.ECONNREFUSED) {
		return nil, errRefused(port, rec.Name)
	}
	if err != nil {
		return nil, errdefs.Unavailablef("port %d of VM %s: %v", port, rec.Name, err)
	}
	return c, nil
}

func checkAwake(rec *record) error {
	if rec.Status.State == types.VMPaused || rec.Status.State == types.VMSuspended {
		return errdefs.Conflictf("VM %s is %s: resume it first", rec.Name, rec.Status.State)
	}
	return nil
}

// errRefused wraps ECONNREFUSED, which callers also get from sandboxes.
func errRefused(port int, name string) error {
	return fmt.Errorf("port %d of VM %s: %w: %w", port, name, errdefs.ErrUnavailable, syscall.ECONNREFUSED)
}

// DialService is Dial for proxies. If the VM has a guest agent, it connects through the agent, which also reaches servers on the guest's loopback
// and detects closed ports. Errors: those of Dial, and ECONNREFUSED for a closed port.
func (ms *Manager) DialService(ctx context.Context, id types.VMID, port int) (net.Conn, error) {
	m, err := ms.find(id)
	if err != nil {
		return nil, err
	}
	rec, r := m.current()
	if err := checkAwake(&rec); err != nil {
		return nil, err
	}
	if r != nil && port == types.AgentPort && !r.agent.check(ctx, m.probeAgent) {
		return nil, errRefused(port, rec.Name)
	}
	if r == nil || port == types.AgentPort || !r.agent.available(ctx, m.probeAgent) {
		return ms.Dial(ctx, id, port)
	}
	c, err := ms.Dial(ctx, id, types.AgentPort)
	if err != nil {
		return nil, err
	}
	err = loopback.Upgrade(ctx, c, rec.AgentToken, uint16(port)) //nolint:gosec // a port
	if errors.Is(err, loopback.ErrRefused) {
		return nil, errRefused(port, rec.Name)
	}
	if err != nil { // the guest is rebooting, or has removed the agent
		r.agent.record(ctx, err)
		return ms.Dial(ctx, id, port)
	}
	return c, nil
}

var errNoAgent = errors.New("the VM has no guest agent")

// probeAgent checks the guest agent's health.
func (m *instance) probeAgent(ctx context.Context) error {
	return m.callAgent(ctx, http.MethodGet, "/health", "")
}

// callAgent sends a request to the guest agent and expects an empty response.
func (m *instance) callAgent(ctx context.Context, method, path, body string) error {
	return m.callAgentJSON(ctx, method, path, body, nil)
}

// maxAgentResponse is in bytes.
const maxAgentResponse = 64 << 10

// agentClient sends authenticated requests to a VM's guest agent.
type agentClient struct{ vm *instance }

// agentURL is a placeholder. agentClient always dials the VM's agent.
const agentURL = "http://machine"

// Do implements connect.HTTPClient.
func (c agentClient) Do(req *http.Request) (*http.Response, error) {
	rec, _ := c.vm.current()
	if rec.AgentToken == "" {
		return nil, errNoAgent
	}
	way := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return c.vm.Dial(ctx, rec.ID, types.AgentPort)
	}}
	req.Header.Set("X-Access-Token", rec.AgentToken)
	return way.RoundTrip(req)
}

func (m *instance) requestAgent(ctx context.Context, method, path, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, agentURL+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	return agentClient{m}.Do(req)
}

// callAgentJSON is callAgent for a JSON response.
func (m *instance) callAgentJSON(ctx context.Context, method, path, body string, answer any) error {
	resp, err := m.requestAgent(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	switch {
	case answer == nil && resp.StatusCode == http.StatusNoContent:
		return nil
	case answer != nil && resp.StatusCode == http.StatusOK:
		return json.NewDecoder(io.LimitReader(resp.Body, maxAgentResponse)).Decode(answer)
	}
	return errNoAgent
}

// open makes QEMU forward an address to a guest port. Forwards that an earlier process added still exist.
func (r *qemuProcess) open(ctx context.Context, at netip.AddrPort, port int) error {
	if _, known := r.opened.Load(port); known {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	var output string
	command := map[string]string{"command-line": fmt.Sprintf("hostfwd_add net0 tcp:%s:%d-:%d", at.Addr(), at.Port(), port)}
	if err := r.client.Do(ctx, "human-monitor-command", command, &output); err != nil {
		return err
	}
	if output = strings.TrimSpace(output); output != "" && !strings.Contains(output, "Could not set up host forwarding rule") {
		return errdefs.Unavailablef("open port %d: %.200s", port, output)
	}
	r.opened.Store(port, true)
	return nil
}
