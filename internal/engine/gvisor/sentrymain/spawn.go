package sentrymain

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/control/server"
	"gvisor.dev/gvisor/runsc/config"
	"gvisor.dev/gvisor/runsc/specutils"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/lib/confine"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

const (
	// sentryArguments counts a sentry's command line: its name, its directory, sentryArgs as JSON, and its ID. The daemon finds the process by
	// the first two.
	sentryArguments = 4
	// highDescriptor is above the descriptors to which gVisor moves the guest's standard streams.
	highDescriptor = 500
	// nobody is the sentry's user within its namespace.
	nobody = 65534
)

// sentryArgs are the parameters of a new sentry. The integers are descriptors.
type sentryArgs struct {
	ID, Bundle string
	Flags      []string
	Mounts     []specutils.GoferMountConf

	MountFiles, Stdio              []int
	Disk, Spec, Controller, Device int
	// Numbered has the daemon's other files, by their numbers in sentryproto.
	Numbered map[int]int
	// Ready is the highest descriptor.
	Ready int
}

// command builds a sentry's process.
type command struct {
	*exec.Cmd
	args   sentryArgs
	opened []*os.File
	err    error
}

// pass returns a file's descriptor in the sentry.
func (c *command) pass(f *os.File) int {
	c.ExtraFiles = append(c.ExtraFiles, f)
	return closefds.First + len(c.ExtraFiles) - 1
}

// own records a file that the launcher has opened for the sentry, or the error.
func (c *command) own(f *os.File, err error) *os.File {
	c.opened, c.err = append(c.opened, f), errors.Join(c.err, err)
	return f
}

// spawn starts a sentry and waits until it is ready. After an error, no process is left.
func spawn(r *sentryproto.StartRequest, files []*os.File) (*sentryproto.Sentry, error) {
	conf, err := sentryproto.ParseConf(r.Flags)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	c, err := newCommand(r, files)
	if err != nil {
		return nil, err
	}
	s := &sentryproto.Sentry{ID: r.ID, Socket: sentryproto.SocketPath(conf.RootDir, r.ID)}
	c.openFiles(conf, s.Socket)
	ready, theirs, err := os.Pipe()
	defer func() { _ = ready.Close() }() // read-only
	c.args.Ready = c.pass(c.own(theirs, err))
	if err := c.start(r.Spec); err != nil {
		return nil, err
	}
	s.PID = c.Process.Pid
	defer func() { _ = c.Process.Release() }() // children.reap waits for it
	if err := awaitReady(ready, s.PID); err != nil {
		_ = c.Process.Kill()    // it may have exited
		_, _ = c.Process.Wait() // children.reap may be first
		return nil, err
	}
	return s, nil
}

func awaitReady(ready *os.File, pid int) error {
	if _, err := ready.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("the sentry exited during its start: %w", err)
	}
	if err := unmountProc(pid); err != nil {
		return fmt.Errorf("unmount /proc of the sentry: %w", err)
	}
	return nil
}

// newCommand returns a command with the daemon's files. The sentry has the capabilities to set up its root, within its own user namespace.
func newCommand(r *sentryproto.StartRequest, files []*os.File) (*command, error) {
	first := 1 + len(r.Mounts)
	want := first + len(r.Numbers)
	if r.Group {
		want++
	}
	if len(files) != want {
		return nil, fmt.Errorf("got %d files for a sentry, expected %d", len(files), want)
	}
	user := []syscall.SysProcIDMap{{ContainerID: nobody, HostID: confine.SentryUser, Size: 1}}
	c := &command{
		Cmd: &exec.Cmd{Path: "/proc/self/exe", SysProcAttr: &syscall.SysProcAttr{
			Setsid: true, Cloneflags: unix.CLONE_NEWUSER | unix.CLONE_NEWIPC | unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWUTS,
			UidMappings: user, GidMappings: user, Credential: &syscall.Credential{Uid: nobody, Gid: nobody},
			AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_SYS_CHROOT, unix.CAP_SETPCAP, unix.CAP_SYS_PTRACE},
		}},
		args: sentryArgs{ID: r.ID, Bundle: r.Bundle, Flags: r.Flags, Mounts: r.Mounts, Device: -1, Numbered: map[int]int{}},
	}
	// gVisor sets the final number of CPUs later. The runtime's own start profits from a second one.
	c.Env = []string{"GODEBUG=containermaxprocs=0,memprofilerate=0", hoststat.LimitProcs(max(2, int(r.CPUs)))}
	c.args.Disk = c.pass(files[0])
	for _, f := range files[1:first] {
		c.args.MountFiles = append(c.args.MountFiles, c.pass(f))
	}
	for i, number := range r.Numbers {
		c.args.Numbered[number] = c.pass(files[first+i])
	}
	if r.Group {
		c.SysProcAttr.UseCgroupFD, c.SysProcAttr.CgroupFD = true, int(files[want-1].Fd())
	}
	return c, nil
}

// openFiles opens what the sentry's user cannot.
func (c *command) openFiles(conf *config.Config, socket string) {
	null := c.own(os.OpenFile(os.DevNull, os.O_RDWR, 0))
	c.args.Stdio = []int{c.pass(null), c.pass(null), c.pass(null)}
	c.Stderr = c.own(os.OpenFile(conf.PanicLog, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600))
	c.args.Spec = c.pass(c.own(os.Open(filepath.Join(c.args.Bundle, "config.json"))))
	c.args.Controller = c.pass(c.own(listen(socket)))
	if conf.Platform == sentryproto.PlatformKVM {
		c.args.Device = c.pass(c.own(os.OpenFile(sentryproto.KVMDevice, os.O_RDWR, 0)))
		c.Env[0] += ",asyncpreemptoff=1" // the platform requires it
	}
}

func listen(path string) (*os.File, error) {
	sock, err := server.CreateSocket(path)
	if err != nil {
		return nil, fmt.Errorf("create control socket: %w", err)
	}
	return os.NewFile(uintptr(sock), "control"), nil //nolint:gosec // a descriptor
}

// start starts the process in the guest's network namespace, or in an empty one. It closes the launcher's files.
func (c *command) start(spec *specs.Spec) error {
	defer closefds.All(c.opened)
	args, err := json.Marshal(c.args)
	if err := errors.Join(c.err, err); err != nil {
		return err
	}
	c.Args = []string{sentryproto.SentryName, "--bundle=" + c.args.Bundle, string(args), c.args.ID}
	network, _ := specutils.GetNS(specs.NetworkNamespace, spec)
	if err := specutils.StartInNS(c.Cmd, []specs.LinuxNamespace{{Type: specs.NetworkNamespace, Path: network.Path}}); err != nil {
		return fmt.Errorf("execute the sentry: %w", err)
	}
	return nil
}

// unmountProc unmounts /proc in the mount namespace of a sentry, which has dropped the capability to do so.
func unmountProc(pid int) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	defer func() { _ = ns.Close() }() // read-only
	return mounts.Within(ns, func() error { return unix.Unmount("/proc", unix.MNT_DETACH) })
}
