package matrix_test

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
)

// sshConnection has an open SSH connection, which either survives the operation or closes. New connections work afterwards.
func sshConnection() feature {
	var open *ssh.Client
	return feature{
		name: "SSH connection",
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			open = s.dialSSH(t)
		},
		paused: func(t *testing.T, s *subject) {
			t.Helper()
			if _, err := s.api.DialSandboxSSH(t.Context(), s.ID, ""); err == nil {
				t.Error("SSH resumed a sandbox without auto-resume")
			}
		},
		check: func(t *testing.T, s, result *subject, e effect) {
			t.Helper()
			if e == copied || e == unchanged {
				wantSandboxID(t, open, s.ID)
			} else {
				timeout := time.AfterFunc(time.Minute, func() { _ = open.Close() })
				if _ = open.Wait(); !timeout.Stop() {
					t.Error("the connection stayed open")
				}
			}
			if e != deleted && e != unchanged {
				wantSandboxID(t, result.dialSSH(t), result.ID)
			}
		},
	}
}

func (s *subject) dialSSH(t *testing.T) *ssh.Client {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	conn, err := s.api.DialSandboxSSH(ctx, s.ID, "")
	must(t, err)
	near, far := net.Pipe()
	go func() { _, _ = io.Copy(conn, far); cancel() }()
	go func() { _, _ = io.Copy(far, conn); _ = far.Close() }()
	c, channels, requests, err := ssh.NewClientConn(near, s.ID, &ssh.ClientConfig{HostKeyCallback: ssh.InsecureIgnoreHostKey()})
	must(t, err)
	return ssh.NewClient(c, channels, requests)
}

// wantSandboxID also closes the client, which would prevent an idle timeout.
func wantSandboxID(t *testing.T, c *ssh.Client, want string) {
	t.Helper()
	defer func() { _ = c.Close() }()
	session, err := c.NewSession()
	must(t, err)
	if got, err := session.Output("printf $E2B_SANDBOX_ID"); err != nil || string(got) != want {
		t.Errorf("the sandbox's ID over SSH: %q, %v; want %s", got, err, want)
	}
}
