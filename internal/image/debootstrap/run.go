package debootstrap

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	toolPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	// tailBytes is how much of a command's output is retained for error messages.
	tailBytes = 2 << 10
)

// run is one run of debootstrap.
type run struct {
	*Bootstrapper
	req    *Request
	from   mirror
	report func(fraction float64, message string)
}

func (b *Bootstrapper) program() (string, error) {
	for _, name := range []string{b.Program, "/usr/sbin/debootstrap"} {
		if found, err := exec.LookPath(name); err == nil {
			return found, nil
		}
	}
	return "", errdefs.Unavailablef("debootstrap is not installed; apt-get install debootstrap debian-archive-keyring")
}

// keyring returns the keys that a mirror's suite must be signed with.
func (b *Bootstrapper) keyring(m mirror) (string, error) {
	names := []string{
		m.keyring, filepath.Join(b.KeyringDir, "debian-archive-keyring.gpg"),
		filepath.Join(b.KeyringDir, "debian-archive-keyring.pgp"),
	}
	for _, name := range names {
		if info, err := os.Stat(name); err == nil && info.Mode().IsRegular() {
			return name, nil
		}
	}
	return "", errdefs.Unavailablef("the Debian archive keyring is not installed (%s); apt-get install debian-archive-keyring", names[1])
}

// do fills the target directory. The child has its own mount and PID namespaces and dies with this process, so its mounts and descendants
// never outlive it.
func (r *run) do(ctx context.Context) error {
	program, err := r.program()
	if err != nil {
		return err
	}
	keyring, err := r.keyring(r.from)
	if err != nil {
		return err
	}
	if err := os.Mkdir(r.req.Target, 0o755); err != nil { //nolint:gosec // the new system's root directory; its parent is private
		return err
	}
	read, write, err := os.Pipe()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, //nolint:gosec // fixed options, a validated suite and the host's own mirror
		"--debian-installer", "--variant=minbase", "--components=main",
		"--arch="+r.req.Arch, "--include="+strings.Join(r.req.Packages, ","), "--cache-dir="+r.debDir(), "--force-check-gpg",
		"--keyring="+keyring, r.req.Suite, r.req.Target, r.from.url)
	output := &tail{limit: tailBytes}
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = output, output, []*os.File{write}
	contain(cmd)
	parser := &parser{report: r.report}
	r.report(0, "bootstrapping "+r.req.Suite+" from "+r.from.url)
	err = runChild(cmd, write, func() { parser.read(read) })
	err = errors.Join(err, read.Close())
	if err == nil || ctx.Err() != nil {
		return err
	}
	return errdefs.Unavailablef("debootstrap: %v%s%s", err, parser.failure, explain(r.req.Target, output))
}

// contain runs a child in its own mount and PID namespaces, with a minimal environment.
func contain(cmd *exec.Cmd) {
	cmd.Env = append(childEnv(cmd.Environ()), "LC_ALL=C", "DEBIAN_FRONTEND=noninteractive", "PATH="+toolPath)
	cmd.WaitDelay = 10 * time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL,
	}
}

// childEnv filters the daemon's environment, which may contain secrets, for debootstrap and package scripts. It passes only the proxy
// variables, TMPDIR and HOME.
func childEnv(all []string) []string {
	env := slices.DeleteFunc(slices.Clone(all), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		return !slices.Contains([]string{"http_proxy", "https_proxy", "ftp_proxy", "all_proxy", "no_proxy", "tmpdir", "home"}, strings.ToLower(name))
	})
	for _, v := range env { // wget and apt ignore the upper-case names
		name, value, _ := strings.Cut(v, "=")
		lower := strings.ToLower(name) + "="
		if strings.HasSuffix(name, "_PROXY") && !slices.ContainsFunc(env, func(other string) bool { return strings.HasPrefix(other, lower) }) {
			env = append(env, lower+value)
		}
	}
	return env
}

// runChild runs cmd while reading consumes its pipe. It closes the pipe's write end once the child has started.
func runChild(cmd *exec.Cmd, write *os.File, reading func()) error {
	result := make(chan error, 1)
	done := make(chan struct{})
	go func() {
		// The parent-death signal is tied to the thread that starts the child, so that thread must outlive the child.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		err = errors.Join(err, write.Close())
		close(done)
		if err == nil {
			err = cmd.Wait()
		}
		result <- err
	}()
	<-done
	reading()
	return <-result
}

// explain returns the last output of debootstrap and the package manager.
func explain(target string, output *tail) string {
	said := strings.TrimSpace(output.String())
	if logged := readText(filepath.Join(target, "debootstrap", "debootstrap.log")); logged != "" {
		said += "\n" + strings.TrimSpace(logged[max(0, len(logged)-tailBytes):])
	}
	if said = strings.TrimSpace(said); said == "" {
		return ""
	}
	return "; last output:\n" + said
}

// tail retains the last limit bytes written to it.
type tail struct {
	limit int
	data  []byte
}

func (t *tail) Write(p []byte) (int, error) {
	t.data = append(t.data, p...)
	if over := len(t.data) - t.limit; over > 0 {
		t.data = append(t.data[:0], t.data[over:]...)
	}
	return len(p), nil
}

func (t *tail) String() string { return string(t.data) }

// phase is a stage of a bootstrap: its name in debootstrap's protocol, its measured range of the total progress, and how to format its
// counters.
type phase struct {
	name   string
	from   float64
	to     float64
	text   string
	divide int64
}

func phases() []phase {
	const mebi = 1 << 20
	return []phase{
		{"DOWNREL", 0, 0.01, "fetching the release file", 0},
		{"DOWNRELSIG", 0.01, 0.02, "checking its signature", 0},
		{"DOWNPKGS", 0.02, 0.12, "fetching the package lists", 0},
		{"DOWNMAINPKGS", 0.02, 0.12, "fetching the package lists", 0},
		{"SIZEDEBS", 0.12, 0.14, "choosing packages: %d of %d", 1},
		{"DOWNDEBS", 0.14, 0.40, "downloading packages: %d of %d MiB", mebi},
		{"EXTRACTPKGS", 0.40, 0.46, "extracting essential packages: %d of %d", 1},
		{"INSTCORE", 0.46, 0.55, "installing the package manager", 0},
		{"UNPACKREQ", 0.55, 0.72, "unpacking essential packages: %d of %d", 1},
		{"CONFREQ", 0.72, 0.82, "configuring essential packages: %d of %d", 1},
		{"UNPACKBASE", 0.82, 0.91, "unpacking packages: %d of %d", 1},
		{"CONFBASE", 0.91, 1, "configuring packages: %d of %d", 1},
	}
}

// parser reads what debootstrap --debian-installer writes to descriptor 3: lines of "P: now end PHASE" for
// progress, and of "E: NAME", "EA: argument", "EF: format" for an error (W and I are warnings and information).
type parser struct {
	report func(fraction float64, message string)
	// failure is the message of the last error.
	failure string

	current  phase
	reported int64 // the last tenth of the phase that was reported
	args     []string
}

const maxProtocolLine = 64 << 10

func (p *parser) read(r io.Reader) {
	in := bufio.NewScanner(r)
	in.Buffer(make([]byte, 4<<10), maxProtocolLine)
	for in.Scan() {
		p.line(in.Text())
	}
	_, _ = io.Copy(io.Discard, r) // an overlong line must not block the child
}

func (p *parser) line(line string) {
	kind, rest, ok := strings.Cut(line, ":")
	if !ok || len(kind) == 0 || len(kind) > 2 {
		return
	}
	rest = strings.TrimPrefix(rest, " ")
	switch {
	case kind == "P":
		p.progress(strings.Fields(rest))
	case len(kind) == 1:
		p.args = nil
	case kind[1] == 'A':
		const most = 16
		if len(p.args) < most {
			p.args = append(p.args, rest)
		}
	case kind == "EF":
		p.failure = "; " + fill(rest, p.args)
	case kind == "WF":
		p.report(p.current.from, fill(rest, p.args))
	}
}

// fill substitutes args into a printf(1) format that uses only %s.
func fill(format string, args []string) string {
	for _, arg := range args {
		format = strings.Replace(format, "%s", arg, 1)
	}
	return format
}

func (p *parser) progress(words []string) {
	if len(words) < 2 {
		return
	}
	now, nowErr := strconv.ParseInt(words[0], 10, 64)
	end, endErr := strconv.ParseInt(words[1], 10, 64)
	if nowErr != nil || endErr != nil || end <= 0 {
		return
	}
	now = min(max(0, now), end)
	message := ""
	if len(words) > 2 && words[2] != p.current.name {
		for _, ph := range phases() {
			if ph.name == words[2] {
				p.current, p.reported = ph, -1
			}
		}
	}
	const tenths = 10
	if tenth := int64(float64(now) / float64(end) * tenths); tenth > p.reported && p.current.name != "" {
		if p.reported < 0 || p.current.divide > 0 {
			message = p.current.message(now, end)
		}
		p.reported = tenth
	}
	done := p.current.from + (p.current.to-p.current.from)*float64(now)/float64(end)
	p.report(done, message)
}

func (ph phase) message(now, end int64) string {
	if ph.divide == 0 {
		return ph.text
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, ph.text, now/ph.divide, end/ph.divide)
	return b.String()
}

// Inside runs a shell script as root in a chroot of a bootstrapped system. The only host directory that it can see is the parent of root,
// at /media. The system's own files are also mounted at /mnt. An error includes the script's last output.
func Inside(ctx context.Context, root, script string) error {
	const outer = `mount --bind "$1" "$1/mnt" && mount --bind "$1/.." "$1/media" && mount -t proc none "$1/proc" && exec chroot "$1" /bin/sh -ec "$2"`
	output := &tail{limit: tailBytes}
	read, write, err := os.Pipe()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", outer, "sh", root, script) //nolint:gosec // the caller's own script
	cmd.Stdout, cmd.Stderr = output, output
	contain(cmd)
	err = runChild(cmd, write, func() {})
	if err = errors.Join(err, read.Close()); err == nil || ctx.Err() != nil {
		return errors.Join(err, ctx.Err())
	}
	return fmt.Errorf("%w: %s", err, strings.TrimSpace(output.String()))
}
