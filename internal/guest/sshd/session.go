package sshd

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/guest/sshd/sftpd"
)

// cannotExecute is the exit code of a shell for a program that it cannot start.
const cannotExecute = 126

// session is a channel that runs one shell, command or SFTP server (RFC 4254, section 6).
type session struct {
	conn     *connection
	channel  ssh.Channel
	env      []string
	terminal *terminal // nil unless the client requested one
	process  *os.Process
	stdout   io.Closer
	// wait is set once the session has started. It sends all output, and returns the exit code.
	wait     func() int
	cleanups []func() error
}

func (c *connection) serveSession(ctx context.Context, ch ssh.NewChannel) {
	channel, requests, err := ch.Accept()
	if err != nil {
		return
	}
	// Programs detect SSH by these variables, and bash then reads ~/.bashrc for a command. The real addresses are not known here.
	s := &session{conn: c, channel: channel, env: []string{"SSH_CLIENT=127.0.0.1 0 22", "SSH_CONNECTION=127.0.0.1 0 127.0.0.1 22"}}
	for r := range requests {
		if s.wait != nil {
			_ = r.Reply(s.control(r), nil)
			continue
		}
		_ = r.Reply(s.setUp(ctx, r), nil)
		if s.wait != nil {
			go s.finish() // only now, so that the exit cannot overtake the reply
		}
	}
	for _, cleanup := range s.cleanups {
		_ = cleanup() // most files are closed already
	}
}

// setUp handles a request before the session has started.
func (s *session) setUp(ctx context.Context, r *ssh.Request) bool {
	var arg struct{ Text string }
	switch r.Type {
	case "env":
		var v struct{ Name, Value string }
		if !parse(r, &v) || v.Name == "" || strings.Contains(v.Name, "=") {
			return false
		}
		s.env = append(s.env, v.Name+"="+v.Value)
		return true
	case "pty-req":
		var want terminalRequest
		return s.terminal == nil && parse(r, &want) && s.openTerminal(want) == nil
	case "auth-agent-req@openssh.com":
		return s.forwardAgent(ctx) == nil
	case "shell":
		s.startShell()
	case "exec":
		if parse(r, &arg) {
			s.startShell("-c", arg.Text)
		}
	case "subsystem":
		if parse(r, &arg) && arg.Text == "sftp" {
			s.wait = s.serveSFTP
		}
	default:
		return s.control(r)
	}
	return s.wait != nil
}

// control handles the requests that are valid at any time.
func (s *session) control(r *ssh.Request) bool {
	switch r.Type {
	case "window-change":
		var size struct{ Columns, Rows, Width, Height uint32 }
		return s.terminal != nil && parse(r, &size) && s.terminal.resize(size.Columns, size.Rows) == nil
	case "signal":
		var signal struct{ Name string }
		return s.process != nil && parse(r, &signal) && s.signalGroup(unix.SignalNum("SIG"+signal.Name)) == nil
	case "eow@openssh.com": // the client cannot write any more output
		return s.stdout != nil && s.stdout.Close() == nil
	}
	return false
}

// signalGroup signals the shell and the commands that it runs.
func (s *session) signalGroup(signal unix.Signal) error {
	if err := s.process.Signal(unix.Signal(0)); err != nil { // another process may have its ID now
		return err
	}
	return unix.Kill(-s.process.Pid, signal)
}

// serveSFTP serves files until the client half-closes, and returns the exit code.
func (s *session) serveSFTP() int {
	if err := sftpd.Serve(s.channel); err != nil {
		s.report(err)
		return 1
	}
	return 0
}

// finish sends the output, the exit code and EOF, and then closes the channel. Clients lose the code in any other order: with ControlMaster,
// OpenSSH closes the channel at EOF, and the SSH library confirms that at once.
func (s *session) finish() {
	code := s.wait()
	if code < 0 { // some clients ignore the signal, so they also get the code that a shell reports
		_, _ = s.channel.SendRequest("exit-signal", false, ssh.Marshal(struct {
			Name              string
			CoreDumped        bool
			Message, Language string
		}{Name: strings.TrimPrefix(unix.SignalName(unix.Signal(-code)), "SIG")}))
		code = 128 - code
	}
	_, _ = s.channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Code uint32 }{uint32(code)})) //nolint:gosec // 0 to 255
	_ = s.channel.CloseWrite()
	_ = s.channel.Close()
}

// report shows an error to the user.
func (s *session) report(err error) { _, _ = fmt.Fprintf(s.channel.Stderr(), "cloister: %v\r\n", err) }

// forwardAgent offers the client's SSH agent on a socket that only the user can reach.
func (s *session) forwardAgent(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "ssh-")
	if err != nil {
		return err
	}
	s.cleanups = append(s.cleanups, func() error { return os.RemoveAll(dir) })
	ln, err := (&net.ListenConfig{}).Listen(ctx, "unix", filepath.Join(dir, "agent"))
	if err != nil {
		return err
	}
	s.cleanups = append(s.cleanups, ln.Close)
	s.env = append(s.env, "SSH_AUTH_SOCK="+ln.Addr().String())
	go acceptAll(ln, func(local net.Conn) { s.conn.forwardToClient(local, "auth-agent@openssh.com", nil) })
	return nil
}
