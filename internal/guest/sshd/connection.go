package sshd

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"net"
	"sync"

	"golang.org/x/crypto/ssh"
)

// version starts with "OpenSSH", because that client reports a closed output only to such servers. Without the report,
// `ssh HOST yes | head` would never exit.
const version = "SSH-2.0-OpenSSH_compatible Cloister"

// connection is an established SSH connection.
type connection struct {
	ssh.Conn

	reserved []string
	// listeners are the remote forwards, by address.
	listeners map[string]net.Listener
}

// serve runs the SSH protocol until the client disconnects.
func serve(ctx context.Context, c net.Conn, reserved []string) error {
	cfg, err := newConfig()
	if err != nil {
		return err
	}
	batched := newBatchedConn(c) // the SSH library closes it
	go batched.send()
	established, channels, requests, err := ssh.NewServerConn(batched, cfg)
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

// newConfig returns a configuration with a new host key. A stored key would prove nothing, because forks and snapshots would share it.
func newConfig() (*ssh.ServerConfig, error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, fmt.Errorf("generate a host key: %w", err)
	}
	signer, err := ssh.NewSignerFromKey(key)
	if err != nil {
		return nil, fmt.Errorf("load the host key: %w", err)
	}
	cfg := &ssh.ServerConfig{NoClientAuth: true, ServerVersion: version}
	cfg.Ciphers = []string{ssh.CipherAES128GCM, ssh.CipherAES256GCM} // clients prefer ChaCha20 and CTR, which are much slower in Go
	cfg.Rand = &batchedRandom{r: bufio.NewReader(rand.Reader)}
	cfg.AddHostKey(signer)
	return cfg, nil
}
