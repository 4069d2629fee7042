package sshgateway

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/crypto/ssh"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeVM is a fake VM with an SSH server. It runs "cat", "fail", "linger" and "stay", and its ports respond with their names.
type fakeVM struct {
	t    *testing.T
	off  error
	ends chan struct{}
}

// Authenticate implements vmAccess. The only valid credential is "good".
func (*fakeVM) Authenticate(secret string) (vms.Access, error) {
	if secret != "good" {
		return vms.Access{}, errdefs.Deniedf("not known")
	}
	return vms.Access{VM: types.VM{ID: "vm1", Name: "web"}}, nil
}

// WithCredential implements vmAccess.
func (h *fakeVM) WithCredential(ctx context.Context, _ *vms.Access) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		select {
		case <-h.ends:
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// Login implements vmAccess.
//
//nolint:revive // the signature is defined by vmAccess
func (h *fakeVM) Login(context.Context, *vms.Access) (ssh.Conn, <-chan ssh.NewChannel, <-chan *ssh.Request, error) {
	if h.off != nil {
		return nil, nil, nil, h.off
	}
	l, err := (&net.ListenConfig{}).Listen(h.t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, nil, err
	}
	go h.serveSSH(l)
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return nil, nil, nil, err
	}
	return ssh.NewClientConn(conn, "web", &ssh.ClientConfig{User: "user", HostKeyCallback: ssh.InsecureIgnoreHostKey()})
}

func signer() ssh.Signer {
	key, err := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, ed25519.SeedSize)))
	if err != nil {
		panic(err)
	}
	return key
}

func (h *fakeVM) serveSSH(l net.Listener) {
	conn, err := l.Accept()
	_ = l.Close()
	if err != nil {
		h.t.Error(err)
		return
	}
	cfg := &ssh.ServerConfig{NoClientAuth: true}
	cfg.AddHostKey(signer())
	_, chans, reqs, err := ssh.NewServerConn(conn, cfg)
	if err != nil {
		h.t.Error(err)
		return
	}
	go ssh.DiscardRequests(reqs)
	for wish := range chans {
		if wish.ChannelType() == "direct-tcpip" {
			c, reqs, err := wish.Accept()
			if err != nil {
				continue
			}
			go ssh.DiscardRequests(reqs)
			_, _ = io.WriteString(c, "a port")
			_ = c.Close()
			continue
		}
		c, reqs, err := wish.Accept()
		if err == nil {
			go runFakeCommand(c, reqs)
		}
	}
}

func runFakeCommand(c ssh.Channel, reqs <-chan *ssh.Request) {
	for r := range reqs {
		_ = r.Reply(r.Type == "exec", nil)
		if r.Type != "exec" {
			continue
		}
		status := byte(0)
		switch command := string(r.Payload[4:]); command {
		case "cat":
			_, _ = io.Copy(c, c)
		case "fail":
			_, _ = io.WriteString(c.Stderr(), "it failed")
			status = 7
		case "linger": // as OpenSSH does for a command that closes its output
			_ = c.CloseWrite()
			<-time.After(200 * time.Millisecond)
			status = 3
		default:
			_, _ = io.WriteString(c, command)
			continue
		}
		_, _ = c.SendRequest("exit-status", false, []byte{0, 0, 0, status})
		_ = c.Close()
	}
}

// serve starts a gateway in front of a fake VM, and returns a function that dials it.
func serve(t *testing.T, h *fakeVM) func(user, password string) (*ssh.Client, error) {
	t.Helper()
	h.t, h.ends = t, make(chan struct{})
	g, err := New(h, make([]byte, ed25519.SeedSize), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- g.Serve(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return func(user, password string) (*ssh.Client, error) {
		cfg := &ssh.ClientConfig{User: user, Timeout: time.Minute, HostKeyCallback: func(_ string, _ net.Addr, key ssh.PublicKey) error {
			if ssh.FingerprintSHA256(key) != g.Fingerprint() {
				return errors.New("another key")
			}
			return nil
		}}
		if password != "" {
			cfg.Auth = []ssh.AuthMethod{ssh.Password(password)}
		}
		c, err := ssh.Dial("tcp", l.Addr().String(), cfg)
		if err == nil {
			t.Cleanup(func() { _ = c.Close() })
		}
		return c, err
	}
}

// With ControlMaster, OpenSSH closes a channel at the end of its output, if its input has ended too.
func TestExitStatusPrecedesTheEndOfOutput(t *testing.T) {
	c, err := serve(t, &fakeVM{})("good", "")
	if err != nil {
		t.Fatal(err)
	}
	channel, requests, err := c.OpenChannel("session", nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := channel.SendRequest("exec", true, ssh.Marshal(struct{ Command string }{"linger"})); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(channel); err != nil {
		t.Fatal(err)
	}
	_ = channel.Close() // the gateway may have closed it
	if r := <-requests; r == nil || r.Type != "exit-status" || r.Payload[3] != 3 {
		t.Errorf("got %+v, want the exit status 3", r)
	}
}

func TestGateway(t *testing.T) {
	dial := serve(t, &fakeVM{})
	for _, who := range [][2]string{{"bad", ""}, {"web", "bad"}, {"", ""}} {
		if _, err := dial(who[0], who[1]); err == nil {
			t.Errorf("%q was authenticated", who)
		}
	}
	if _, err := dial("web", "good"); err != nil {
		t.Errorf("by password: %v", err)
	}
	c, err := dial("good", "")
	if err != nil {
		t.Fatal(err)
	}
	for range 50 { // the exit of a fast process must not overtake the reply to its start
		s, err := c.NewSession()
		if err != nil {
			t.Fatal(err)
		}
		var out, errs bytes.Buffer
		s.Stdout, s.Stderr = &out, &errs
		err = s.Run("fail")
		if ended, ok := errors.AsType[*ssh.ExitError](err); !ok || ended.ExitStatus() != 7 || errs.String() != "it failed" {
			t.Fatalf("%v, %q; want status 7 and the stderr output", err, errs.String())
		}
	}
	s, err := c.NewSession()
	if err != nil {
		t.Fatal(err)
	}
	long := strings.Repeat("all of it ", 100_000)
	s.Stdin = strings.NewReader(long)
	if out, err := s.Output("cat"); err != nil || string(out) != long {
		t.Errorf("%d bytes came back, %v; want %d", len(out), err, len(long))
	}
	port, err := c.Dial("tcp", "127.0.0.1:80")
	if err != nil {
		t.Fatal(err)
	}
	if out, err := io.ReadAll(port); err != nil || string(out) != "a port" {
		t.Errorf("forwarded port returned %q, %v", out, err)
	}
}

func TestGatewayClosesOnRevocation(t *testing.T) {
	h := &fakeVM{}
	dial := serve(t, h)
	c, err := dial("good", "")
	if err != nil {
		t.Fatal(err)
	}
	s, err := c.NewSession()
	if err != nil {
		t.Fatal(err)
	}
	out, err := s.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Start("stay"); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(out, make([]byte, len("stay"))); err != nil {
		t.Fatal(err)
	}
	close(h.ends) // the credential is revoked
	if err := c.Wait(); err == nil {
		t.Error("Wait returned no error after the credential was revoked")
	}
}

func TestGatewayWithoutVM(t *testing.T) {
	dial := serve(t, &fakeVM{off: errdefs.Conflictf("virtual machine web is stopped: start it first")})
	c, err := dial("good", "")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.NewSession(); err == nil || !strings.Contains(err.Error(), "start it first") {
		t.Errorf("%v; want an error that says to start the VM", err)
	}
}
