package sshexec

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pkg/sftp"
	"golang.org/x/crypto/ssh"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// Conn is an authenticated connection to a host.
type Conn struct {
	login Login
	ask   func(ctx context.Context, what string) (string, error)
	// clients are the connections to the jump hosts, then to the host itself. The local host has none.
	clients []*ssh.Client
	// root is true if the login user is root.
	root bool
	// FirstOutput is the output of Login.First.
	FirstOutput string
}

// Close closes the connection.
func (m *Conn) Close() {
	for _, c := range slices.Backward(m.clients) {
		_ = c.Close() // nothing to flush
	}
}

func (m *Conn) client() *ssh.Client {
	if len(m.clients) == 0 {
		return nil
	}
	return m.clients[len(m.clients)-1]
}

// Address returns the address that was dialed. It returns "" for the local host and for a host behind a jump host.
func (m *Conn) Address() string {
	if len(m.clients) != 1 {
		return ""
	}
	host, _, _ := strings.Cut(m.client().RemoteAddr().String(), "%")
	return host
}

// process is a running command.
type process struct {
	in       io.WriteCloser
	out, err io.Reader
	wait     func() error
}

// start runs a script in /bin/sh. The script must consist only of constants and quoted words. The command's input is closed when ctx is
// done.
func (m *Conn) start(ctx context.Context, text string) (*process, error) {
	if m.login.Local {
		return startLocal(ctx, text)
	}
	s, err := m.client().NewSession()
	if err != nil {
		return nil, fmt.Errorf("run a command on %s: %w", m.login.Name, err)
	}
	in, err1 := s.StdinPipe()
	out, err2 := s.StdoutPipe()
	errOut, err3 := s.StderrPipe()
	if err := errors.Join(err1, err2, err3, s.Start(throughShell(text))); err != nil {
		_ = s.Close()
		return nil, fmt.Errorf("run a command on %s: %w", m.login.Name, err)
	}
	waiting, ended := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		if _ = s.Close(); retry.Wait(waiting, closeTimeout) {
			_ = m.client().Close()
		}
	})
	return &process{in, out, errOut, func() error {
		defer ended()
		defer stop()
		return errors.Join(ctx.Err(), s.Wait())
	}}, nil
}

// closeTimeout is how long a canceled command may continue before its connection is closed. OpenSSH ends no session before its command.
const closeTimeout = 10 * time.Second

func startLocal(ctx context.Context, text string) (*process, error) {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", text) //nolint:gosec // constants and quoted words
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	errOut, err3 := cmd.StderrPipe()
	if err := errors.Join(err1, err2, err3, cmd.Start()); err != nil {
		return nil, fmt.Errorf("run a command: %w", err)
	}
	return &process{in, out, errOut, cmd.Wait}, nil
}

// Output runs a shell script as the login user and returns its standard output.
func (m *Conn) Output(ctx context.Context, text string) (string, error) {
	p, err := m.start(ctx, "echo '"+outputMark+"'\n"+text)
	if err != nil {
		return "", err
	}
	_ = p.in.Close() // it needs no input
	said := make(chan []byte, 1)
	go func() {
		all, _ := io.ReadAll(io.LimitReader(p.err, maxOutput)) // the exit code reports failures
		said <- all
	}()
	out, readErr := io.ReadAll(io.LimitReader(p.out, maxOutput))
	why := bytes.TrimSpace(<-said)
	if err := errors.Join(p.wait(), readErr); err != nil {
		return "", fmt.Errorf("%w: %s", err, why)
	}
	before, answer, marked := strings.Cut(string(out), outputMark+"\n") // before is the output of the user's shell startup files
	if !marked {
		return "", fmt.Errorf("the command did not run; the output was: %.200q", before)
	}
	return answer, nil
}

// outputMark is the line that precedes a command's own output.
const outputMark = "cloister asks, and this is the answer:"

// maxOutput is the maximum size of a command's captured output, in bytes.
const maxOutput = 1 << 20

// whoami determines whether the login user is root, and runs Login.First.
func (m *Conn) whoami(ctx context.Context) error {
	out, err := m.Output(ctx, "id -u\n"+m.login.First)
	if err != nil {
		return fmt.Errorf("cannot run commands on %s as %s: %w", m.login.Name, m.login.User, err)
	}
	id, said, _ := strings.Cut(out, "\n")
	m.root, m.FirstOutput = strings.TrimSpace(id) == "0", said
	return nil
}

// Quote quotes text as one shell word.
func Quote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// Upload copies a file to the host as the login user, and makes it executable.
func (m *Conn) Upload(ctx context.Context, from, to string) (err error) {
	source, err := os.Open(from) //nolint:gosec // the caller's own program
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }() // opened for reading
	if m.login.Local {
		return copyLocal(source, to)
	}
	files, err := sftp.NewClient(m.client(), sftp.UseConcurrentWrites(true))
	if err != nil {
		return m.uploadWithCat(ctx, source, to) // the host has no SFTP, or shell startup output corrupts it
	}
	defer func() { _ = files.Close() }() // what was written is checked below
	defer context.AfterFunc(ctx, func() { _ = files.Close() })()
	target, err := files.Create(to)
	if err != nil {
		return fmt.Errorf("write %s on %s: %w", to, m.login.Name, err)
	}
	_, err = target.ReadFrom(source)
	err = cmp.Or(ctx.Err(), err) // cancellation is the root cause
	if err == nil {
		err = target.Chmod(0o755)
	}
	if closed := target.Close(); err == nil {
		err = closed
	}
	if err != nil {
		return fmt.Errorf("write %s on %s: %w", to, m.login.Name, err)
	}
	return nil
}

// copyLocal blocks forks while it copies. A child that inherited the open file would make executing it fail with ETXTBSY.
func copyLocal(source io.Reader, to string) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	target, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o755) //nolint:gosec // a program, in a directory of the caller's own
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	return errors.Join(err, target.Close())
}

// uploadWithCat uploads a file through cat, which works with any login.
func (m *Conn) uploadWithCat(ctx context.Context, source io.Reader, to string) error {
	p, err := m.start(ctx, "cat > "+Quote(to)+" && chmod 755 "+Quote(to))
	if err != nil {
		return err
	}
	said := make(chan []byte, 1)
	go func() {
		all, _ := io.ReadAll(io.LimitReader(p.err, maxOutput)) // the exit code reports failures
		said <- all
	}()
	go func() { _, _ = io.Copy(io.Discard, p.out) }() // output of the user's shell startup files
	_, err = io.Copy(p.in, source)
	err = errors.Join(err, p.in.Close())
	why := bytes.TrimSpace(<-said)
	if err = errors.Join(p.wait(), err); err != nil {
		return fmt.Errorf("write %s on %s: %w: %s", to, m.login.Name, err, why)
	}
	return nil
}
