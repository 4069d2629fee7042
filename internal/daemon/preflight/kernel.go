package preflight

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/pauth"
)

// The minimum and the recommended kernel. nftables supports NAT for IPv4 and IPv6 in one table since 5.2, and a process can start inside a
// cgroup since 5.7.
//
//nolint:gochecknoglobals // constants
var (
	oldestKernel = version{5, 4}
	goodKernel   = version{5, 10}
)

func checkKernel(context.Context, Settings) []Finding {
	var uts unix.Utsname
	if err := unix.Uname(&uts); err != nil {
		return []Finding{warn("kernel", fmt.Sprintf("version unknown: %v", err), "check that uname works")}
	}
	return append([]Finding{evalKernel(unix.ByteSliceToString(uts.Release[:]), runtime.GOARCH)}, evalArm64(os.Getpagesize(), pauth.Unavoidable())...)
}

// evalArm64 reports the problems that only arm64 kernels can have.
func evalArm64(pageBytes int, signsPointers bool) []Finding {
	var out []Finding
	if pageBytes != 4<<10 {
		out = append(out, fail("page size", fmt.Sprintf("the kernel has %d KiB pages, on which sandboxes cannot run", pageBytes>>10), "boot a kernel with 4 KiB pages (CONFIG_ARM64_4K_PAGES)"))
	}
	if signsPointers {
		out = append(out, warn("pointer authentication", "the kernel cannot disable it, so programs with branch protection crash after a resume, fork or move", "install Linux 5.13 or newer"))
	}
	return out
}

func evalKernel(release, arch string) Finding {
	const check = "kernel"
	v, known := parseVersion(release)
	switch {
	case arch != "amd64" && arch != "arm64":
		return fail(check, "unsupported CPU architecture "+arch, "use an amd64 or arm64 host")
	case !known:
		return warn(check, fmt.Sprintf("cannot parse the version of release %q", release), fmt.Sprintf("make sure that the kernel is Linux %s or newer", oldestKernel))
	case v.less(oldestKernel):
		return fail(check, "Linux "+release, fmt.Sprintf("install Linux %s or newer: Debian 11, Ubuntu 20.04, RHEL 9 and anything later have it", oldestKernel))
	case v.less(goodKernel):
		return warn(check, fmt.Sprintf("Linux %s works, with slower starts", release), fmt.Sprintf("install Linux %s or newer", goodKernel))
	}
	return ok(check, fmt.Sprintf("Linux %s on %s", release, arch))
}

// environmentFacts contains the evidence of whether this is a container.
type environmentFacts struct {
	dockerenv, containerenv bool
	// systemd is the content of /run/systemd/container, and release is the kernel release.
	systemd, release string
	procReadOnly     bool
	// hostPIDs is true in the initial PID namespace. root is the type of the root file system.
	hostPIDs bool
	root     string
}

// hostPIDNamespace is the kernel's fixed name for the initial PID namespace.
const hostPIDNamespace = "pid:[4026531836]"

func checkEnvironment(context.Context, Settings) []Finding {
	exists := func(path string) bool {
		_, err := os.Stat(path)
		return err == nil
	}
	pids, _ := os.Readlink("/proc/self/ns/pid") // empty is treated as another namespace
	root := ""
	for _, m := range mounts() {
		if m.Mountpoint == "/" {
			root = m.FSType
		}
	}
	return []Finding{evalEnvironment(environmentFacts{
		hostPIDs: pids == hostPIDNamespace, root: root,
		dockerenv:    exists("/.dockerenv"),
		containerenv: exists("/run/.containerenv"),
		systemd:      strings.TrimSpace(string(readFile("/run/systemd/container"))),
		release:      string(readFile("/proc/sys/kernel/osrelease")),
		procReadOnly: errors.Is(unix.Access("/proc/sys/net", unix.W_OK), unix.EROFS),
	})}
}

func evalEnvironment(f environmentFacts) Finding {
	const check = "environment"
	kind := f.systemd
	switch {
	case f.dockerenv:
		kind = "docker"
	case f.containerenv && kind == "":
		kind = "podman"
	case strings.Contains(strings.ToLower(f.release), "microsoft"):
		return warn(check, "Windows Subsystem for Linux", "suitable for evaluation only, because Windows controls limits and restarts; use a Linux host in production")
	}
	if f.hostPIDs && f.root != "overlay" {
		kind = "" // a host image that was built from a container retains the marker files
	}
	switch {
	case kind != "" && f.procReadOnly:
		return fail(check, fmt.Sprintf("inside a %s container whose kernel settings are read-only", kind), "run directly on the host, or start the container with --privileged --cgroupns=host --network=host")
	case kind != "":
		return warn(check, fmt.Sprintf("inside a %s container", kind), "run directly on the host: sandboxes stop when the container stops")
	case f.procReadOnly:
		return fail(check, "kernel settings under /proc/sys/net are read-only", "remount /proc/sys writable, or run outside of the container")
	}
	return ok(check, "not in a container")
}

// neededCapabilities are the capabilities that a node uses.
//
//nolint:gochecknoglobals // a constant table
var neededCapabilities = []struct {
	bit  uint
	name string
}{
	{unix.CAP_CHOWN, "CAP_CHOWN"},
	{unix.CAP_DAC_OVERRIDE, "CAP_DAC_OVERRIDE"},
	{unix.CAP_FOWNER, "CAP_FOWNER"},
	{unix.CAP_KILL, "CAP_KILL"},
	{unix.CAP_SETGID, "CAP_SETGID"},
	{unix.CAP_SETUID, "CAP_SETUID"},
	{unix.CAP_SETPCAP, "CAP_SETPCAP"},
	{unix.CAP_NET_ADMIN, "CAP_NET_ADMIN"},
	{unix.CAP_NET_RAW, "CAP_NET_RAW"},
	{unix.CAP_SYS_CHROOT, "CAP_SYS_CHROOT"},
	{unix.CAP_SYS_PTRACE, "CAP_SYS_PTRACE"},
	{unix.CAP_SYS_ADMIN, "CAP_SYS_ADMIN"},
	{unix.CAP_MKNOD, "CAP_MKNOD"},
}

func checkPrivileges(context.Context, Settings) []Finding {
	var status procfs.ProcStatus
	self, err := procfs.Self()
	if err == nil {
		status, err = self.NewStatus()
	}
	return []Finding{evalPrivileges(os.Geteuid(), status.CapEff, err == nil)}
}

func evalPrivileges(uid int, effective uint64, known bool) Finding {
	const check = "privileges"
	if uid != 0 {
		return fail(check, fmt.Sprintf("running as user %d", uid), "run as root, for example with sudo")
	}
	if !known {
		return warn(check, "root, but the capabilities cannot be read", "make sure that /proc is mounted")
	}
	var missing []string
	for _, c := range neededCapabilities {
		if effective&(1<<c.bit) == 0 {
			missing = append(missing, c.name)
		}
	}
	if len(missing) > 0 {
		return fail(check, "root without "+strings.Join(missing, ", "), "give the service or container these capabilities (systemd: CapabilityBoundingSet=, Docker: --privileged)")
	}
	return ok(check, "root with all required capabilities")
}

// namespaceFacts is the result of starting a process in new namespaces.
type namespaceFacts struct {
	err error
	// limit is user.max_user_namespaces, -1 when unknown.
	limit int64
}

func checkNamespaces(ctx context.Context, _ Settings) []Finding {
	limit, known := readNumber("/proc/sys/user/max_user_namespaces")
	if !known {
		limit = -1
	}
	// Some hosts have no programs to run. Only execve, the last step, can fail with ENOTDIR.
	cmd := exec.CommandContext(ctx, "/dev/null/none")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWUSER | unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWNET | unix.CLONE_NEWIPC | unix.CLONE_NEWUTS,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: 65534, Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: 65534, Size: 1}},
	}
	err := cmd.Run()
	if errors.Is(err, unix.ENOTDIR) {
		err = nil
	}
	return []Finding{evalNamespaces(namespaceFacts{err: err, limit: limit})}
}

func evalNamespaces(f namespaceFacts) Finding {
	const check = "namespaces"
	switch {
	case f.err == nil:
		return ok(check, "user, mount, pid, network, ipc and uts namespaces can be created")
	case f.limit == 0:
		return fail(check, "user.max_user_namespaces is 0: sandboxes cannot start", "sysctl -w user.max_user_namespaces=65536")
	case errors.Is(f.err, unix.ENOSPC):
		return fail(check, fmt.Sprintf("the namespace limit is reached: %v", f.err), "raise user.max_user_namespaces and user.max_net_namespaces with sysctl")
	}
	return fail(check, fmt.Sprintf("cannot start a process in new namespaces: %v", f.err),
		"use a kernel with namespaces, and check that no seccomp or AppArmor profile forbids them (sysctl kernel.apparmor_restrict_unprivileged_userns)")
}

// engineFacts describes the kernel features that gVisor needs to intercept system calls.
type engineFacts struct {
	traceErr, memfdErr error
	// actions is /proc/sys/kernel/seccomp/actions_avail.
	actions string
	// ptraceScope and overcommit are sysctl values, or -1 if unknown.
	ptraceScope, overcommit int64
}

func checkEngine(ctx context.Context, _ Settings) []Finding {
	f := engineFacts{
		traceErr: tryTrace(ctx), memfdErr: tryMemfd(), ptraceScope: -1, overcommit: -1,
		actions: string(bytes.TrimSpace(readFile("/proc/sys/kernel/seccomp/actions_avail"))),
	}
	if n, known := readNumber("/proc/sys/kernel/yama/ptrace_scope"); known {
		f.ptraceScope = n
	}
	if n, known := readNumber("/proc/sys/vm/overcommit_memory"); known {
		f.overcommit = n
	}
	return evalEngine(f)
}

// tryTrace starts a traced process and kills it before its first instruction.
func tryTrace(ctx context.Context) error {
	runtime.LockOSThread() // a traced process belongs to the thread that started it
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.SysProcAttr = &syscall.SysProcAttr{Ptrace: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	var status unix.WaitStatus
	_, err := unix.Wait4(cmd.Process.Pid, &status, 0, nil)
	err = errors.Join(err, cmd.Process.Kill())
	_ = cmd.Wait() // reports the signal
	return err
}

func tryMemfd() error {
	fd, err := unix.MemfdCreate("cloister-preflight", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

func evalEngine(f engineFacts) []Finding {
	trace := ok("ptrace", "processes can be traced")
	switch {
	case f.traceErr != nil && f.ptraceScope == 3:
		trace = fail("ptrace", "kernel.yama.ptrace_scope is 3: ptrace is disabled", "set kernel.yama.ptrace_scope to 2 or less in /etc/sysctl.d and reboot; the value 3 cannot be changed at runtime")
	case f.traceErr != nil:
		trace = fail("ptrace", fmt.Sprintf("a process cannot be traced: %v", f.traceErr), "allow ptrace: CAP_SYS_PTRACE, and no seccomp profile that forbids it")
	}
	seccomp := ok("seccomp", "all required filter actions are available")
	if !strings.Contains(f.actions, "trap") || !strings.Contains(f.actions, "allow") {
		seccomp = fail("seccomp", fmt.Sprintf("available actions: %q", f.actions), "use a kernel with CONFIG_SECCOMP_FILTER")
	}
	memory := ok("memory files", "memfd works")
	if f.memfdErr != nil {
		memory = fail("memory files", fmt.Sprintf("memfd_create: %v", f.memfdErr), "set vm.memfd_noexec to 1 or 0 with sysctl, and use a kernel with CONFIG_MEMFD_CREATE")
	} else if f.overcommit == 2 {
		memory = warn("memory files", "vm.overcommit_memory is 2: reserving address space can fail", "sysctl -w vm.overcommit_memory=0")
	}
	return []Finding{trace, seccomp, memory}
}
