// Package sshd is the SSH server that runs inside a sandbox: one process per connection, as the user who logs in.
//
// The API has authorized the client, so SSH itself authenticates nobody. The process prints a port and a secret, and serves the first
// connection that starts with that secret. It has no privileges, and the guest agent must not import it: its package initializers would
// slow down every sandbox start.
//
// Locks guard only the buffers in batch.go. One goroutine owns the listeners of a connection, and one owns each session.
package sshd

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

// acceptTimeout is how long the process waits for its connection.
const acceptTimeout = time.Minute

// Called reports whether this process was started under the SSH server's name.
func Called() bool { return strings.HasPrefix(filepath.Base(os.Args[0]), "cloister-sshd") }

// Main serves one connection and returns the exit code. The arguments are the reserved ports, to which nothing is forwarded.
func Main() int {
	runtime.GOMAXPROCS(1) // waking another thread is expensive in a sandbox
	if home, err := os.UserHomeDir(); err == nil {
		_ = os.Chdir(home) // a user without a home starts where other commands do
	}
	if err := run(context.Background(), os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func run(ctx context.Context, reserved []string) error {
	ln, err := listenExcept(ctx, reserved)
	if err != nil {
		return err
	}
	secret := rand.Text()
	if _, err := fmt.Fprintln(os.Stdout, portOf(ln.Addr()), secret); err != nil {
		return err
	}
	conn, err := acceptWithSecret(ctx, ln, secret)
	if err != nil {
		return err
	}
	return serve(ctx, conn, reserved)
}

// listenExcept listens on a free port that is not reserved. On loopback alone, all data would take a detour through the guest agent.
func listenExcept(ctx context.Context, reserved []string) (net.Listener, error) {
	for {
		ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp4", ":0")
		if err != nil || !slices.Contains(reserved, formatPort(portOf(ln.Addr()))) {
			return ln, err
		}
		_ = ln.Close()
	}
}

// acceptWithSecret returns the first connection that sends the secret, and closes the listener. A silent connection delays no other.
func acceptWithSecret(ctx context.Context, ln net.Listener, secret string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, acceptTimeout)
	defer cancel()
	defer func() { _ = ln.Close() }()
	accepted := make(chan net.Conn)
	go acceptAll(ln, func(c net.Conn) {
		stop := context.AfterFunc(ctx, func() { _ = c.Close() })
		got := make([]byte, len(secret))
		_, err := io.ReadFull(c, got)
		if stop() && err == nil && subtle.ConstantTimeCompare(got, []byte(secret)) == 1 {
			select {
			case accepted <- c:
				return
			case <-ctx.Done():
			}
		}
		_ = c.Close()
	})
	select {
	case c := <-accepted:
		return c, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for the connection: %w", ctx.Err())
	}
}

// acceptAll handles each connection in its own goroutine, until the listener is closed.
func acceptAll(ln net.Listener, handle func(net.Conn)) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		go handle(c)
	}
}

func portOf(addr net.Addr) uint32 {
	tcp, _ := addr.(*net.TCPAddr) // nil has port 0
	return uint32(tcp.AddrPort().Port())
}

func formatPort(port uint32) string { return strconv.FormatUint(uint64(port), 10) }
