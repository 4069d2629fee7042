package sshd

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"testing"

	"github.com/pkg/sftp"
	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/guest/sshd/private"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startServer returns a function that connects to a new server, whose secret is "right", and sends a secret.
func startServer(t *testing.T) func(secret string) net.Conn {
	t.Helper()
	t.Setenv("HOME", t.TempDir()) // bash reads ~/.bashrc
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	done := make(chan error, 1)
	go func() {
		c, err := acceptWithSecret(t.Context(), ln, "right")
		if err == nil {
			err = serve(t.Context(), c, nil)
		}
		done <- err
	}()
	t.Cleanup(func() { must(t, <-done) })
	return func(secret string) net.Conn {
		c, err := net.Dial("tcp", ln.Addr().String())
		must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		_, err = io.WriteString(c, secret)
		must(t, err)
		return c
	}
}

func logIn(t *testing.T, conn net.Conn) *ssh.Client {
	t.Helper()
	c, channels, requests, err := ssh.NewClientConn(conn, "", &ssh.ClientConfig{HostKeyCallback: ssh.InsecureIgnoreHostKey()})
	must(t, err)
	return ssh.NewClient(c, channels, requests)
}

func exitCode(t *testing.T, err error) int {
	t.Helper()
	if exit, ok := errors.AsType[*ssh.ExitError](err); ok {
		return exit.ExitStatus()
	}
	must(t, err)
	return 0
}

func TestOnlyTheSecretIsServed(t *testing.T) {
	dial := startServer(t)
	silent := dial("")
	if got, _ := io.ReadAll(dial("wrong")); len(got) > 0 {
		t.Errorf("a wrong secret got %q", got)
	}
	logIn(t, dial("right"))
	if got, _ := io.ReadAll(silent); len(got) > 0 {
		t.Errorf("a silent connection got %q", got)
	}
}

// With ControlMaster, OpenSSH closes a channel at the end of its output, if its input has ended too.
func TestExitCodePrecedesTheEndOfOutput(t *testing.T) {
	channel, requests, err := logIn(t, startServer(t)("right")).OpenChannel("session", nil)
	must(t, err)
	_, err = channel.SendRequest("exec", true, ssh.Marshal(struct{ Command string }{"exec >&- 2>&-; sleep 0.2; exit 3"}))
	must(t, err)
	_, err = io.ReadAll(channel)
	must(t, err)
	_ = channel.Close() // the server may have closed it
	if r := <-requests; r == nil || r.Type != "exit-status" || r.Payload[3] != 3 {
		t.Errorf("got %+v, want the exit status 3", r)
	}
}

func TestEveryExitCodeFollowsItsOutput(t *testing.T) {
	c := logIn(t, startServer(t)("right"))
	for code := range 256 {
		s, err := c.NewSession()
		must(t, err)
		if code%2 == 1 {
			must(t, s.RequestPty("xterm", 24, 80, nil))
		}
		must(t, s.Setenv("LC_ALL", "C")) // the shell would warn about a missing locale
		out, err := s.Output(fmt.Sprintf("printf %d; exit %[1]d", code))
		if exitCode(t, err) != code || string(out) != strconv.Itoa(code) {
			t.Fatalf("exit %d: %q, %v", code, out, err)
		}
	}
}

func TestSignal(t *testing.T) {
	s, err := logIn(t, startServer(t)("right")).NewSession()
	must(t, err)
	must(t, s.Start("exec sleep 600"))
	must(t, s.Signal(ssh.SIGKILL))
	if exit, ok := errors.AsType[*ssh.ExitError](s.Wait()); !ok || exit.ExitStatus() != 137 || exit.Signal() != "KILL" {
		t.Errorf("got %v; want the code 137 and the signal KILL", exit)
	}
}

func FuzzApplyModes(f *testing.F) {
	f.Add([]byte{ssh.ECHO, 0, 0, 0, 1, ssh.VERASE, 0, 0, 0, 8, ssh.VINTR, 0})
	f.Fuzz(func(t *testing.T, modes []byte) {
		var got unix.Termios
		applyModes(&got, modes)
		applyModes(&got, append([]byte{ssh.ECHO, 0, 0, 0, 0, ssh.VERASE, 0, 0, 0, disabledCharacter, 0, 0, 0, 0, 0}, modes...))
		if got.Lflag&unix.ECHO != 0 || got.Cc[unix.VERASE] != 0 {
			t.Errorf("modes after the end were applied: %+v", got)
		}
	})
}

func TestSFTPClientThatRequestsNoLimits(t *testing.T) {
	c, err := sftp.NewClient(logIn(t, startServer(t)("right")))
	must(t, err)
	if _, ok := c.HasExtension("limits@openssh.com"); !ok {
		t.Error("the limits are not announced")
	}
	_, err = c.Stat(t.TempDir())
	must(t, err)
}

func TestRemoteForwardOnLoopbackIsPrivate(t *testing.T) {
	c := logIn(t, startServer(t)("right"))
	for host, want := range map[string]bool{"localhost": true, "127.0.0.1": true, "0.0.0.0": false} {
		ln, err := c.Listen("tcp", host+":0")
		must(t, err)
		_, port, _ := net.SplitHostPort(ln.Addr().String())
		if got := private.Is(t.Context(), "127.0.0.1:"+port); got != want {
			t.Errorf("a forward on %s: private is %t", host, got)
		}
		must(t, ln.Close())
		if private.Is(t.Context(), "127.0.0.1:"+port) {
			t.Errorf("the port of a canceled forward on %s is still private", host)
		}
	}
}
