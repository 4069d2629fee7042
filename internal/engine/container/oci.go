package container

import (
	"cmp"
	"fmt"
	"os"
	"slices"

	"github.com/moby/profiles/seccomp"
	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/inotifylimit"
)

// maxOpenFiles is the limit of a guest's processes, unless the daemon's is lower.
const maxOpenFiles = 1 << 20

// lxcfsDir has views of /proc that show a container's limits, if the host runs LXCFS.
const lxcfsDir = "/var/lib/lxcfs"

// ociSpec returns runc's configuration for a guest whose network namespace is that of the calling thread.
func ociSpec(s *engine.Spec, ids idRange, cgroupPath, cpus string) (*specs.Spec, error) {
	filter, err := syscallFilter()
	if err != nil {
		return nil, fmt.Errorf("build the seccomp filter: %w", err)
	}
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		return nil, err
	}
	limit := min(files.Max, maxOpenFiles)
	// The filter leaves nothing of CAP_SYS_ADMIN but setting the hostname.
	caps := append(capabilities(), "CAP_SYS_ADMIN")
	var mapping []specs.LinuxIDMapping
	for _, m := range ids.idMap(s.LargeIDs) {
		mapping = append(mapping, specs.LinuxIDMapping{ContainerID: uint32(m.ContainerID), HostID: uint32(m.HostID), Size: uint32(m.Size)}) //nolint:gosec // IDs have 32 bits
	}
	return &specs.Spec{
		Version:  "1.0.2", // that of runc 1.1
		Hostname: cmp.Or(s.Hostname, string(s.ID)),
		Root:     &specs.Root{Path: stageRoot},
		Process: &specs.Process{
			Args: s.Args, Env: append(slices.Clone(s.Env), "container=cloister"), Cwd: "/", OOMScoreAdj: new(0),
			Capabilities: &specs.LinuxCapabilities{Bounding: caps, Effective: caps, Permitted: caps},
			Rlimits:      []specs.POSIXRlimit{{Type: "RLIMIT_NOFILE", Soft: limit, Hard: limit}},
		},
		Mounts: ociMounts(s.Limits.MemoryBytes),
		Hooks:  &specs.Hooks{CreateContainer: []specs.Hook{namespaceLimits()}},
		Linux: &specs.Linux{
			UIDMappings: mapping, GIDMappings: mapping, Seccomp: filter, CgroupsPath: cgroupPath,
			Namespaces: []specs.LinuxNamespace{
				{Type: specs.UserNamespace},
				{Type: specs.PIDNamespace},
				{Type: specs.IPCNamespace},
				{Type: specs.UTSNamespace},
				{Type: specs.MountNamespace},
				{Type: specs.CgroupNamespace},
				{Type: specs.NetworkNamespace, Path: fmt.Sprintf("/proc/%d/task/%d/ns/net", unix.Getpid(), unix.Gettid())},
			},
			// runc adds the standard devices to the denial of all.
			Resources:     &specs.LinuxResources{Devices: []specs.LinuxDeviceCgroup{{Access: "rwm"}}, CPU: &specs.LinuxCPU{Cpus: cpus}},
			ReadonlyPaths: []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"},
			MaskedPaths: []string{
				"/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats", "/proc/sched_debug",
				"/proc/scsi", "/proc/timer_list", "/sys/devices/virtual/block", "/sys/devices/virtual/powercap", "/sys/firmware",
			},
		},
	}, nil
}

// capabilities returns those that package managers, sudo and debuggers need. They apply only to what the guest's user namespace owns.
func capabilities() []string {
	return []string{
		"CAP_AUDIT_WRITE", "CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_FSETID", "CAP_KILL", "CAP_MKNOD", "CAP_NET_BIND_SERVICE",
		"CAP_NET_RAW", "CAP_SETFCAP", "CAP_SETGID", "CAP_SETPCAP", "CAP_SETUID", "CAP_SYS_CHROOT", "CAP_SYS_PTRACE", "CAP_SYS_RESOURCE",
	}
}

// syscallFilter returns Docker's allowlist for the capabilities, without the 32-bit system calls.
func syscallFilter() (*specs.LinuxSeccomp, error) {
	filter, err := seccomp.GetDefaultProfile(&specs.Spec{Process: &specs.Process{Capabilities: &specs.LinuxCapabilities{Bounding: capabilities()}}})
	if err != nil {
		return nil, err
	}
	filter.Architectures = nil
	filter.Syscalls = append(filter.Syscalls, specs.LinuxSyscall{Names: []string{"sethostname"}, Action: specs.ActAllow})
	return filter, nil
}

// namespaceLimits returns the hook that sets the limits of the guest's user namespace, which only a process inside it can do.
func namespaceLimits() specs.Hook {
	return specs.Hook{Path: "/bin/sh", Args: []string{"sh", "-ec", fmt.Sprintf(
		"cd "+stageProc+"/sys/user; echo 0 >max_user_namespaces; echo %d >max_inotify_instances; echo %d >max_inotify_watches",
		inotifylimit.GuestInstances, inotifylimit.GuestWatches)}}
}

func ociMounts(memoryBytes int64) []specs.Mount {
	plain := func(more ...string) []string { return append([]string{"nosuid", "nodev", "noexec"}, more...) }
	mounts := []specs.Mount{
		{Destination: "/proc", Type: "proc", Source: "proc", Options: plain()},
		{Destination: "/dev", Type: "tmpfs", Source: "tmpfs", Options: []string{"nosuid", "mode=755", "size=1m"}},
		{Destination: "/dev/pts", Type: "devpts", Source: "devpts", Options: []string{"nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5", "max=256"}},
		// No kill frees the memory of these files, so they must not be able to use all of it.
		{Destination: "/dev/shm", Type: "tmpfs", Source: "shm", Options: []string{"nosuid", "nodev", "mode=1777", fmt.Sprintf("size=%d", memoryBytes/2)}},
		{Destination: "/dev/mqueue", Type: "mqueue", Source: "mqueue", Options: plain()},
		{Destination: "/sys", Type: "bind", Source: stageSys, Options: plain("rbind", "ro")},
		{Destination: "/sys/fs/cgroup", Type: "cgroup", Source: "cgroup", Options: plain("ro")},
	}
	for _, path := range []string{"/proc/cpuinfo", "/proc/meminfo", "/proc/stat", "/proc/swaps", "/proc/uptime", "/sys/devices/system/cpu/online"} {
		if _, err := os.Stat(lxcfsDir + path); err == nil {
			mounts = append(mounts, specs.Mount{Destination: path, Type: "bind", Source: lxcfsDir + path, Options: []string{"bind"}})
		}
	}
	return mounts
}
