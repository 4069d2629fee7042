package mcpgateway

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"syscall"
)

const (
	protocolVersion = "2025-06-18"
	maxMessage      = 32 << 20
)

// JSON-RPC's error codes.
const (
	codeNoMethod      = -32601
	codeInvalidParams = -32602
	codeInternal      = -32603
)

type object = map[string]any

// message is a JSON-RPC request, notification or response.
type message struct {
	ID     json.RawMessage `json:"id"`
	Method string          `json:"method"`
	Params json.RawMessage `json:"params"`
	Result json.RawMessage `json:"result"`
	Error  *rpcError       `json:"error"`
}

type rpcError struct {
	Code    int             `json:"code"`
	Message string          `json:"message"`
	Data    json.RawMessage `json:"data,omitempty"`
}

func (e *rpcError) Error() string { return e.Message }

func implementation() object { return object{"name": Command, "version": "1"} }

// upstream is a configured server. It is started again if it has exited.
type upstream struct {
	name, dir string
	config    serverConfig

	mu      sync.Mutex // serializes starts
	session *session
}

func (u *upstream) install(ctx context.Context) error {
	if err := clone(ctx, u.name, u.config); err != nil {
		return err
	}
	if err := u.config.run(ctx, u.dir, u.config.InstallCmd); err != nil {
		return err
	}
	_, err := u.connect(ctx)
	return err
}

func (u *upstream) connect(ctx context.Context) (*session, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.session != nil {
		select {
		case <-u.session.closed:
		default:
			return u.session, nil
		}
	}
	cmd := u.config.command(context.WithoutCancel(ctx), u.dir, u.config.RunCmd)
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setpgid: true}
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s := &session{in: in, closed: make(chan struct{}), pending: map[string]chan message{}}
	go func() {
		s.read(out)
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // it has usually exited
		_ = cmd.Wait()
	}()
	if err := s.initialize(ctx); err != nil {
		_ = out.Close() // kills the server
		return nil, err
	}
	u.session = s
	return s, nil
}

// session is the connection to one server process.
type session struct {
	in           io.Writer // a file, whose writes do not interleave
	closed       chan struct{}
	capabilities object

	mu      sync.Mutex
	lastID  int
	pending map[string]chan message
}

func (s *session) initialize(ctx context.Context) error {
	result, err := s.call(ctx, "initialize", object{"protocolVersion": protocolVersion, "capabilities": object{}, "clientInfo": implementation()})
	if err != nil {
		return err
	}
	var reply struct{ Capabilities object }
	if err := json.Unmarshal(result, &reply); err != nil {
		return err
	}
	s.capabilities = reply.Capabilities
	return send(s.in, object{"method": "notifications/initialized"})
}

func send(to io.Writer, m object) error {
	m["jsonrpc"] = "2.0"
	return json.NewEncoder(to).Encode(m)
}

func (s *session) read(from io.Reader) {
	defer close(s.closed)
	lines := bufio.NewScanner(from)
	lines.Buffer(nil, maxMessage)
	for lines.Scan() {
		var m message
		switch err := json.Unmarshal(lines.Bytes(), &m); {
		case err != nil || m.ID == nil: // a banner or a notification
		case m.Method == "ping":
			_ = send(s.in, object{"id": m.ID, "result": object{}})
		case m.Method != "":
			_ = send(s.in, object{"id": m.ID, "error": rpcError{Code: codeNoMethod, Message: "the gateway does not forward requests to clients"}})
		default:
			if reply := s.take(string(m.ID)); reply != nil {
				reply <- m
			}
		}
	}
}

// take removes a pending call and returns its channel, or nil.
func (s *session) take(id string) chan message {
	s.mu.Lock()
	defer s.mu.Unlock()
	reply := s.pending[id]
	delete(s.pending, id)
	return reply
}

func (s *session) call(ctx context.Context, method string, params any) (json.RawMessage, error) {
	reply := make(chan message, 1)
	s.mu.Lock()
	s.lastID++
	id := s.lastID
	s.pending[strconv.Itoa(id)] = reply
	s.mu.Unlock()
	defer s.take(strconv.Itoa(id))
	if err := send(s.in, object{"id": id, "method": method, "params": params}); err != nil {
		return nil, err
	}
	select {
	case m := <-reply:
		if m.Error != nil {
			return nil, m.Error
		}
		return m.Result, nil
	case <-s.closed:
		return nil, fmt.Errorf("the server exited during %s; its output is in %s", method, logFile)
	case <-ctx.Done():
		return nil, errors.Join(ctx.Err(), send(s.in, object{"method": "notifications/cancelled", "params": object{"requestId": id}}))
	}
}
