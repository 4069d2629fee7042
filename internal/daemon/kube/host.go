package kube

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

// HostCommand is a run of this binary in the host's mount and cgroup namespaces.
type HostCommand struct {
	// Binary is the path on the host to which this binary is copied first.
	Binary        string
	Args, Environ []string
	Output        io.Writer
	// Temporary deletes the copy and the cgroup of LeavePod afterwards.
	Temporary bool
}

// Run runs the command, and sends it SIGTERM when ctx is done. The pod must be privileged and share the host's PID namespace.
func (h *HostCommand) Run(ctx context.Context) error {
	if _, err := os.Stat(podMarker); err != nil {
		return errors.New("this command runs only in a pod of the Helm chart")
	}
	release, err := h.exposeTokens()
	defer release()
	if err != nil {
		return err
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread exits with the goroutine
		done <- h.runOnThread(ctx)
	}()
	return <-done
}

// exposeTokens makes the token files of the pod's AWS role readable from the host's mount namespace, until release is called. It refers to
// their directories, because the kubelet replaces the files.
func (h *HostCommand) exposeTokens() (release func(), err error) {
	var dirs []*os.File
	release = func() {
		for _, dir := range dirs {
			_ = dir.Close() // only a reference
		}
	}
	h.Environ = slices.Clone(h.Environ)
	for i, variable := range h.Environ {
		name, path, _ := strings.Cut(variable, "=")
		if path == "" || name != "AWS_WEB_IDENTITY_TOKEN_FILE" && name != "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE" {
			continue
		}
		dir, err := os.Open(filepath.Dir(path))
		if errors.Is(err, os.ErrNotExist) {
			continue // it may be a path on the host
		} else if err != nil {
			return release, fmt.Errorf("open the directory of %s: %w", name, err)
		}
		dirs = append(dirs, dir)
		h.Environ[i] = fmt.Sprintf("%s=/proc/%d/fd/%d/%s", name, os.Getpid(), dir.Fd(), filepath.Base(path))
	}
	return release, nil
}

// podMarker is a file that the kubelet mounts into each container.
const podMarker = "/dev/termination-log"

func (h *HostCommand) runOnThread(ctx context.Context) error {
	if err := errors.Join(unix.Unshare(unix.CLONE_FS), enterNamespace("cgroup"), enterNamespace("mnt")); err != nil {
		return fmt.Errorf("enter the host's namespaces, which needs a privileged pod with hostPID: %w", err)
	}
	if err := datadir.CheckExecutable(filepath.Dir(h.Binary), "the chart's value node.dataDir"); err != nil {
		return err
	}
	if err := copySelf(h.Binary); err != nil {
		return fmt.Errorf("copy the binary to the host: %w", err)
	}
	if h.Temporary {
		defer func() { _, _, _ = os.Remove(h.Binary), os.Remove(filepath.Dir(h.Binary)), os.Remove(daemonCgroup) }() // they may be in use
	}
	cmd := exec.CommandContext(ctx, h.Binary, h.Args...) //nolint:gosec // our own binary
	cmd.Env, cmd.Stdout, cmd.Stderr = h.Environ, h.Output, h.Output
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	if err := cmd.Run(); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

func enterNamespace(kind string) error {
	fd, err := unix.Open("/proc/1/ns/"+kind, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return errors.Join(unix.Setns(fd, 0), unix.Close(fd))
}

// copySelf replaces the file by a rename, because helper processes of the previous version may still run it.
func copySelf(path string) error {
	from, err := os.Open("/proc/self/exe")
	if err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o755)); err != nil { //nolint:gosec // unprivileged helper processes run it
		return err
	}
	defer func() { _ = from.Close() }()                                            // only read
	to, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o755) //nolint:gosec // likewise
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	if err = errors.Join(err, to.Close()); err != nil {
		return err
	}
	return os.Rename(to.Name(), path)
}

// daemonCgroup contains the daemon on a host with cgroups v2.
const daemonCgroup = "/sys/fs/cgroup/cloister-daemon"

// LeavePod moves this process out of the pod's cgroups, in each hierarchy. The container runtime kills whatever remains in them, and the
// daemon's children inherit its cgroups. It also drops the pod's OOM score, for the same reason.
func LeavePod() error {
	const root = "/sys/fs/cgroup"
	targets, err := filepath.Glob(root + "/*/cgroup.procs")
	if _, v1 := os.Stat(root + "/cgroup.controllers"); v1 == nil {
		targets, err = []string{daemonCgroup + "/cgroup.procs"}, os.MkdirAll(daemonCgroup, 0o750)
	}
	for _, file := range targets {
		err = errors.Join(err, os.WriteFile(file, []byte(strconv.Itoa(os.Getpid())), 0))
	}
	if err != nil {
		return fmt.Errorf("leave the pod's cgroups: %w", err)
	}
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("0"), 0) // a host that is itself a container may forbid it
	return nil
}

// PodResolver returns the HOST:PORT of the pod's DNS server.
func PodResolver() (string, error) {
	conf, err := dns.ClientConfigFromFile("/etc/resolv.conf")
	if err != nil || len(conf.Servers) == 0 {
		return "", errors.Join(errors.New("the pod has no DNS server"), err)
	}
	return net.JoinHostPort(conf.Servers[0], conf.Port), nil
}

// UseResolver sends this process's DNS queries to one server. The host's own cannot resolve the names of the servers' pods. Sandboxes
// continue to use the host's.
func UseResolver(address string) {
	net.DefaultResolver.PreferGo = true
	net.DefaultResolver.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
}
