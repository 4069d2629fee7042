package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strconv"

	"github.com/coder/websocket"
)

// SandboxConn is a byte stream into a sandbox. One goroutine may read while another writes.
type SandboxConn struct {
	ctx     context.Context //nolint:containedctx // lives as long as the connection
	conn    *websocket.Conn
	stop    func() bool
	message io.Reader // the rest of the current message, or nil
	readErr error
}

// DialSandbox connects to a TCP port of a sandbox, even if the server there listens only on loopback. Canceling ctx closes the connection.
func (c *Client) DialSandbox(ctx context.Context, id string, port int) (*SandboxConn, error) {
	return c.sandboxConn(ctx, "/v1/sandboxes/"+url.PathEscape(id)+"/ports/"+strconv.Itoa(port))
}

// DialSandboxSSH returns a connection to an SSH server that runs in a sandbox as the given user, or as the template's user. That server
// requires no authentication, and has a new host key each time. Canceling ctx closes the connection.
func (c *Client) DialSandboxSSH(ctx context.Context, id, user string) (*SandboxConn, error) {
	return c.sandboxConn(ctx, withQuery("/v1/sandboxes/"+url.PathEscape(id)+"/ssh", url.Values{"user": {user}}))
}

func (c *Client) sandboxConn(ctx context.Context, path string) (*SandboxConn, error) {
	conn, err := c.socket(ctx, path)
	if err != nil {
		return nil, err
	}
	conn.SetReadLimit(-1) // messages are streamed
	return &SandboxConn{ctx: ctx, conn: conn, stop: context.AfterFunc(ctx, func() { _ = conn.CloseNow() })}, nil
}

// Read returns [io.EOF] only if the sandbox has closed its side. A lost connection is another error.
func (c *SandboxConn) Read(p []byte) (n int, err error) {
	for n == 0 && len(p) > 0 && c.readErr == nil {
		if c.message == nil {
			c.message, c.readErr = c.nextMessage()
			continue
		}
		if n, err = c.message.Read(p); err == io.EOF { // a wrapped EOF is a truncated message
			c.message = nil
		} else if err != nil {
			c.readErr = connectionLost(err)
		}
	}
	return n, c.readErr
}

func (c *SandboxConn) nextMessage() (io.Reader, error) {
	kind, message, err := c.conn.Reader(c.ctx)
	if err != nil {
		return nil, connectionLost(err)
	}
	if kind == websocket.MessageText {
		_, _ = io.Copy(io.Discard, message) // unread data would turn Close into a reset
		return nil, io.EOF
	}
	return message, nil
}

func connectionLost(err error) error {
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("the connection to the sandbox was lost: %w", err)
}

// Write blocks while the sandbox is not reading.
func (c *SandboxConn) Write(p []byte) (int, error) {
	if err := c.conn.Write(c.ctx, websocket.MessageBinary, p); err != nil {
		return 0, connectionLost(err)
	}
	return len(p), nil
}

// CloseWrite sends the end of the input. The sandbox can still respond.
func (c *SandboxConn) CloseWrite() error {
	return c.conn.Write(c.ctx, websocket.MessageText, []byte("EOF"))
}

// Close closes the connection, and may discard data in flight. To deliver everything, call CloseWrite and read to the end first.
func (c *SandboxConn) Close() error {
	c.stop()
	return c.conn.CloseNow()
}
