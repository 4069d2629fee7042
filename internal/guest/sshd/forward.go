package sshd

import (
	"context"
	"io"
	"net"
	"slices"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/cloister-dev/cloister/internal/guest/sshd/private"
)

const dialTimeout = 30 * time.Second

// tcpChannel is the payload that opens a TCP channel in either direction (RFC 4254, section 7.2).
type tcpChannel struct {
	Host       string
	Port       uint32
	OriginHost string
	OriginPort uint32
}

// forwardToPort serves a connection of -L or -D. It starts in the sandbox, so the sandbox's outbound rules apply.
func (c *connection) forwardToPort(ctx context.Context, ch ssh.NewChannel) {
	var to tcpChannel
	switch err := ssh.Unmarshal(ch.ExtraData(), &to); {
	case err != nil:
		_ = ch.Reject(ssh.ConnectionFailed, err.Error())
	case slices.Contains(c.reserved, formatPort(to.Port)):
		_ = ch.Reject(ssh.Prohibited, "port "+formatPort(to.Port)+" is reachable only through the proxy")
	default:
		forward(ctx, ch, "tcp", net.JoinHostPort(to.Host, formatPort(to.Port)))
	}
}

// forwardToSocket serves a connection of -L to a Unix socket.
func forwardToSocket(ctx context.Context, ch ssh.NewChannel) {
	var to struct {
		Path string
		Rest []byte `ssh:"rest"`
	}
	if err := ssh.Unmarshal(ch.ExtraData(), &to); err != nil {
		_ = ch.Reject(ssh.ConnectionFailed, err.Error())
		return
	}
	forward(ctx, ch, "unix", to.Path)
}

func forward(ctx context.Context, ch ssh.NewChannel, network, address string) {
	local, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, network, address)
	if err != nil {
		_ = ch.Reject(ssh.ConnectionFailed, err.Error())
		return
	}
	defer func() { _ = local.Close() }()
	if remote, requests, err := ch.Accept(); err == nil {
		relay(local, remote, requests)
	}
}

// serveRequests starts and cancels the forwards of -R until the client disconnects.
func (c *connection) serveRequests(ctx context.Context, requests <-chan *ssh.Request) {
	for r := range requests {
		var (
			port   portRequest
			socket struct{ Path string }
			ok     bool
			reply  []byte
		)
		switch r.Type {
		case "tcpip-forward":
			if parse(r, &port) {
				reply, ok = c.listenOnPort(ctx, port)
			}
		case "cancel-tcpip-forward":
			ok = parse(r, &port) && c.stopListening(port.address())
		case "streamlocal-forward@openssh.com":
			ok = parse(r, &socket) && c.listenOnSocket(ctx, socket.Path)
		case "cancel-streamlocal-forward@openssh.com":
			ok = parse(r, &socket) && c.stopListening(socket.Path)
		}
		_ = r.Reply(ok, reply)
	}
	for address := range c.listeners {
		c.stopListening(address)
	}
}

func parse(r *ssh.Request, into any) bool { return ssh.Unmarshal(r.Payload, into) == nil }

// portRequest starts or cancels a remote forward (RFC 4254, section 7.1).
type portRequest struct {
	Host string
	Port uint32
}

func (r portRequest) address() string { return net.JoinHostPort(r.Host, formatPort(r.Port)) }

func (c *connection) listenOnPort(ctx context.Context, r portRequest) (reply []byte, ok bool) {
	if slices.Contains(c.reserved, formatPort(r.Port)) {
		return nil, false
	}
	ln, err := private.Listen(ctx, r.address())
	if err != nil {
		return nil, false
	}
	if r.Port == 0 {
		r.Port = portOf(ln.Addr())
		reply = ssh.Marshal(struct{ Port uint32 }{r.Port})
	}
	c.listeners[r.address()] = ln
	go acceptAll(ln, func(local net.Conn) {
		origin, _, _ := net.SplitHostPort(local.RemoteAddr().String())
		c.forwardToClient(local, "forwarded-tcpip", ssh.Marshal(tcpChannel{r.Host, r.Port, origin, portOf(local.RemoteAddr())}))
	})
	return reply, true
}

func (c *connection) listenOnSocket(ctx context.Context, path string) bool {
	ln, err := (&net.ListenConfig{}).Listen(ctx, "unix", path)
	if err != nil {
		return false
	}
	c.listeners[path] = ln
	go acceptAll(ln, func(local net.Conn) {
		c.forwardToClient(local, "forwarded-streamlocal@openssh.com", ssh.Marshal(struct{ Path, Reserved string }{Path: path}))
	})
	return true
}

func (c *connection) stopListening(address string) bool {
	ln, ok := c.listeners[address]
	delete(c.listeners, address)
	return ok && ln.Close() == nil
}

func (c *connection) forwardToClient(local net.Conn, channelType string, payload []byte) {
	defer func() { _ = local.Close() }()
	if remote, requests, err := c.OpenChannel(channelType, payload); err == nil {
		relay(local, remote, requests)
	}
}

// relay copies data until both sides have half-closed, or one has closed. It closes the channel.
func relay(local net.Conn, remote ssh.Channel, requests <-chan *ssh.Request) {
	defer func() { _ = remote.Close() }()
	closed, sent := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(closed)
		ssh.DiscardRequests(requests)
	}()
	go func() {
		defer close(sent)
		if _, err := io.Copy(remote, local); err != nil {
			_ = remote.Close()
			return
		}
		_ = remote.CloseWrite()
	}()
	_, _ = io.Copy(local, remote) // after an error, the response is still delivered
	if half, ok := local.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
	}
	select {
	case <-sent:
	case <-closed:
	}
}
