package sshd

import (
	"context"
	"fmt"
	"net"
	"sync"

	"golang.org/x/crypto/ssh"
)

// connection is an established SSH connection.
type connection struct {
	ssh.Conn

	reserved []string
	// listeners are the remote forwards, by address.
	listeners map[string]net.Listener
}

// serve runs the SSH protocol until the client disconnects.
func serve(ctx context.Context, c net.Conn, reserved []string) error {
	batched := newBatchedConn(c)
	defer func() { _ = batched.Close() }()
	go batched.send()
	greeted, cfg, err := greet(batched)
	if err != nil {
		return fmt.Errorf("SSH handshake: %w", err)
	}
	established, channels, requests, err := ssh.NewServerConn(greeted, cfg)
	if err != nil {
		return fmt.Errorf("SSH handshake: %w", err)
	}
	conn := &connection{Conn: established, reserved: reserved, listeners: map[string]net.Listener{}}
	var cleanups sync.WaitGroup // these goroutines delete socket files and hang up terminals
	defer cleanups.Wait()
	cleanups.Go(func() { conn.serveRequests(ctx, requests) })
	for ch := range channels {
		switch ch.ChannelType() {
		case "session":
			cleanups.Go(func() { conn.serveSession(ctx, ch) })
		case "direct-tcpip":
			go conn.forwardToPort(ctx, ch)
		case "direct-streamlocal@openssh.com":
			go forwardToSocket(ctx, ch)
		default:
			_ = ch.Reject(ssh.UnknownChannelType, "unsupported channel type")
		}
	}
	return nil
}
