package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/guest/interpreter"
	"github.com/cloister-dev/cloister/internal/guest/sshd/private"
)

const (
	// loopbackDialTimeout limits connecting to a server in the same sandbox.
	loopbackDialTimeout = 5 * time.Second
	// loopbackBuffer is the buffer size per direction. Idle connections use it too.
	loopbackBuffer = 32 << 10
)

// getLoopback upgrades the connection to a tunnel to a loopback port, because many servers listen only there. The node uses it when the
// sandbox's address refuses a connection. The proxy blocks this route for all other clients.
func (s *Server) getLoopback(w http.ResponseWriter, r *http.Request) {
	target, err := s.dialLoopback(r)
	if err != nil {
		writeError(w, err)
		return
	}
	defer func() { _ = target.Close() }() // join has already half-closed it
	near, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		writeError(w, httpErrorf(http.StatusUpgradeRequired, "cannot upgrade this connection: %v", err))
		return
	}
	defer func() { _ = near.Close() }()
	defer context.AfterFunc(r.Context(), func() {
		_ = near.Close()
		_ = target.Close()
	})()
	_ = near.SetDeadline(time.Time{}) // clears the deadline for the request header
	if _, err := io.WriteString(near, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"); err != nil {
		return
	}
	// Take only the buffered bytes. Reading further through the server's reader would cancel the request when the node half-closes.
	ahead := io.LimitReader(buffered.Reader, int64(buffered.Reader.Buffered()))
	join(target, near, io.MultiReader(ahead, near))
}

// dialLoopback connects to the port in r over IPv4, and then over IPv6. In a VM with its own operating system this is the node's only path,
// so it also tries the VM's other addresses.
func (s *Server) dialLoopback(r *http.Request) (net.Conn, error) {
	text := r.URL.Query().Get("port")
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil || port == 0 {
		return nil, httpErrorf(http.StatusBadRequest, "port %.20q must be between 1 and 65535", text)
	}
	ctx, cancel := context.WithTimeout(r.Context(), loopbackDialTimeout)
	defer cancel()
	hosts := []string{"127.0.0.1", "::1"}
	if s.cfg.Identity.ID != "" {
		hosts = append(hosts, ownAddresses()...)
	}
	var refused []error
	for _, host := range hosts {
		address := net.JoinHostPort(host, strconv.FormatUint(port, 10))
		c, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
		if err == nil && private.Is(context.WithoutCancel(ctx), address) {
			_ = c.Close()
			return nil, httpErrorf(http.StatusBadGateway, "port %d is a remote forward of SSH, which only the sandbox can use", port)
		}
		if err == nil {
			return c, nil
		}
		refused = append(refused, err)
	}
	if port == interpreter.Port && s.cfg.Init {
		c, err := s.interpreter.dial(ctx, s.reaper)
		if err == nil {
			return c, nil
		}
		refused = append(refused, err)
	}
	return nil, httpErrorf(http.StatusBadGateway, "%v", fmt.Errorf("port %d: %w", port, errors.Join(refused...)))
}

// ownAddresses returns the guest's global unicast addresses.
func ownAddresses() []string {
	all, _ := net.InterfaceAddrs() // on error only the loopback is tried
	var out []string
	for _, a := range all {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			out = append(out, n.IP.String())
		}
	}
	return out
}

// join copies data between the server and the node until both have closed their side. sent reads from the node.
func join(server, node net.Conn, sent io.Reader) {
	var both sync.WaitGroup
	both.Go(func() { pass(server, sent) })
	both.Go(func() { pass(node, server) })
	both.Wait()
}

// pass copies data in one direction and then half-closes the destination.
//
// The wrappers prevent the use of splice(2), whose pipes cost more than a buffer in a sandbox.
func pass(to net.Conn, from io.Reader) {
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, loopbackBuffer))
	if half, ok := to.(interface{ CloseWrite() error }); ok && err == nil {
		_ = half.CloseWrite() // fails only if the connection is already broken
		return
	}
	_ = to.Close()
}
