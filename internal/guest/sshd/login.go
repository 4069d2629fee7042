package sshd

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"io"
	"net"

	"golang.org/x/crypto/ssh"
)

const (
	openSSHPrefix = "SSH-2.0-OpenSSH"
	// version starts like OpenSSH's, because that client reports a closed output only to such servers. Without the report,
	// `ssh HOST yes | head` would never exit.
	version = openSSHPrefix + "_compatible Cloister"
)

// greet sends the server's version, and returns a configuration that suits the client's. The client selects the cipher, and OpenSSH prefers
// CTR, which is much slower in Go than GCM. Only other clients are offered CTR: Paramiko before 3.5 has no GCM.
func greet(c *batchedConn) (net.Conn, *ssh.ServerConfig, error) {
	sent, err := io.WriteString(c, version+"\r\n") // some clients wait for it
	if err != nil {
		return nil, nil, err
	}
	cfg, err := newConfig()
	if err != nil {
		return nil, nil, err
	}
	for n := range len(openSSHPrefix) { // a version can be shorter than the prefix
		if start, _ := c.r.Peek(n + 1); string(start) != openSSHPrefix[:n+1] { // the library reports a closed connection
			cfg.Ciphers = append(cfg.Ciphers, ssh.CipherAES128CTR, ssh.CipherAES256CTR)
			break
		}
	}
	return &greetedConn{Conn: c, skip: sent}, cfg, nil
}

// greetedConn drops the version when the SSH library sends it again.
type greetedConn struct {
	net.Conn

	skip int
}

func (c *greetedConn) Write(p []byte) (int, error) {
	skipped := min(c.skip, len(p))
	c.skip -= skipped
	n, err := c.Conn.Write(p[skipped:])
	return skipped + n, err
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
	cfg := &ssh.ServerConfig{
		ServerVersion: version,
		// The API has authorized the client. Some libraries never try the method "none", so any key or password is accepted too.
		NoClientAuth:      true,
		PublicKeyCallback: func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) { return &ssh.Permissions{}, nil },
		PasswordCallback:  func(ssh.ConnMetadata, []byte) (*ssh.Permissions, error) { return &ssh.Permissions{}, nil },
	}
	cfg.Ciphers = []string{ssh.CipherAES128GCM, ssh.CipherAES256GCM}
	cfg.Rand = &batchedRandom{r: bufio.NewReader(rand.Reader)}
	cfg.AddHostKey(signer)
	return cfg, nil
}
