package gvisor

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/runsc/cli"
	"gvisor.dev/gvisor/runsc/cmd/util"

	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/dircache"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mapped"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/tuning"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// The engine passes its own files to a new sentry as --pass-fd=<fd>:<number>, with numbers that no guest uses. takeFiles removes these
// arguments, so the guest never sees the files.
const (
	bootFile    = 1 << 28
	joinFile    = 1<<28 + 1 // and the following numbers, one per cgroup hierarchy
	maxJoin     = 16
	maxBootJSON = 4096

	// The files of the memory watch, which stay open.
	memoryFile  = joinFile + maxJoin + 1
	memoryFiles = 3
)

// boot contains the parameters of a new sentry that gVisor's arguments cannot express.
type boot struct {
	CPUs        int64 `json:"cpus"`
	MemoryBytes int64 `json:"memory_bytes"`
	// GroupBytes is the limit of the guest's cgroup, without the allowance for files.
	GroupBytes int64 `json:"group_bytes"`
}

// Maybe runs a sentry, launcher, file server, base copier, mount server or lock holder and exits, if this process was started as one. Otherwise it
// returns immediately. It must be the first call in main, and in TestMain if the tests use the engine.
func Maybe() {
	maybeServeFiles()
	bases.Maybe(confineHelper)
	maybeRunLauncher()
	mounts.Maybe(joinSoon)
	if filepath.Base(os.Args[0]) != "runsc-sandbox" {
		return
	}
	avoidHugeHeap()
	start, err := prepareSentry()
	if err != nil {
		fmt.Fprintln(os.Stderr, "prepare sentry:", err)
		unix.Exit(1)
	}
	start.garbage.PutOff()
	registerSeccomp()
	reuseKVM()
	disablePointerAuth()
	compat.Install()
	mapped.Install()
	mounts.Install()
	watching.guardMetadata() // after mounts.Install, which replaces open
	watching.disk.Install()
	start.directories = dircache.Install(isDisk)
	start.first = tuning.Install()
	cli.Run(nil, map[util.SubCommand]string{start: ""}, nil)
}

// prepareSentry rewrites gVisor's arguments for the boot command, and consumes the engine's own files.
func prepareSentry() (*bootCommand, error) {
	if err := closefds.UpTo(lastFile(os.Args)); err != nil {
		return nil, err
	}
	args, taken := takeFiles(os.Args)
	for number, fd := range taken {
		if number >= joinFile && number < memoryFile {
			if err := cgroup.Join(fd); err != nil {
				return nil, err
			}
			_ = unix.Close(fd) // no longer needed
		}
	}
	b, err := readBoot(taken[bootFile])
	if err != nil {
		return nil, err
	}
	_ = unix.Close(taken[bootFile]) // no longer needed
	if err := redirectStdio(args); err != nil {
		return nil, err
	}
	watchMemory(b, taken)
	start := &bootCommand{assignSock: -1, cmdline: os.Args}
	if fd, parked := taken[assignmentFile]; parked {
		start.assignSock = fd
	}
	os.Args = withGuestSize(args, b)
	for i, a := range os.Args {
		os.Args[i] = strings.Clone(a) // cmdline.rename overwrites the originals
	}
	return start, nil
}

// lastFile returns the highest descriptor in the arguments. gVisor numbers them without gaps, so any higher one was inherited by accident.
func lastFile(args []string) int {
	last := closefds.First - 1
	for _, a := range args {
		name, value, _ := strings.Cut(a, "=")
		if !strings.HasSuffix(name, "-fd") && !strings.HasSuffix(name, "-fds") {
			continue
		}
		for number := range strings.SplitSeq(value, ",") {
			number, _, _ = strings.Cut(number, ":")
			if n, err := strconv.Atoi(number); err == nil {
				last = max(last, n)
			}
		}
	}
	return last
}

// takeFiles removes the engine's own files from args, and returns their descriptors by number.
func takeFiles(args []string) (rest []string, taken map[int]int) {
	taken = map[int]int{}
	for _, a := range args {
		if fd, number, ok := passedFile(a); ok && number >= bootFile && number <= assignmentFile {
			taken[number] = fd
			continue
		}
		rest = append(rest, a)
	}
	return rest, taken
}

// passedFile parses --pass-fd=<fd>:<number>.
func passedFile(arg string) (fd, number int, ok bool) {
	v, found := strings.CutPrefix(arg, "--pass-fd=")
	if !found {
		return 0, 0, false
	}
	host, guest, found := strings.Cut(v, ":")
	fd, err1 := strconv.Atoi(host)
	number, err2 := strconv.Atoi(guest)
	return fd, number, found && err1 == nil && err2 == nil
}

// joinWait is longer than a guest's start, but short enough that little usage is charged to the wrong cgroup.
const joinWait = 100 * time.Millisecond

// joinSoon joins a cgroup after joinWait and closes fd. The delay keeps the join off the path of a start. On v2 a join blocks all forks on
// the host for 10 ms, and on v1 it stops every thread of the process.
func joinSoon(fd int) {
	time.AfterFunc(joinWait, func() {
		if err := cgroup.Join(fd); err != nil {
			unix.Exit(1)
		}
		_ = unix.Close(fd) // no longer needed
	})
}

func readBoot(fd int) (boot, error) {
	buf := make([]byte, maxBootJSON)
	n, err := unix.Pread(fd, buf, 0)
	if err != nil {
		return boot{}, fmt.Errorf("read boot parameters: %w", err)
	}
	var b boot
	if err := json.Unmarshal(buf[:n], &b); err != nil {
		return boot{}, fmt.Errorf("parse boot parameters: %w", err)
	}
	return b, nil
}

// redirectStdio replaces the parent's standard streams with /dev/null, because the guest would inherit them.
func redirectStdio(args []string) error {
	null, err := unix.Open("/dev/null", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open /dev/null: %w", err)
	}
	defer func() { _ = unix.Close(null) }() // opened above
	for _, a := range args {
		v, ok := strings.CutPrefix(a, "--stdio-fds=")
		if !ok {
			continue
		}
		fd, err := strconv.Atoi(v)
		if err != nil {
			return fmt.Errorf("standard stream %q: %w", v, err)
		}
		if err := unix.Dup3(null, fd, 0); err != nil {
			return fmt.Errorf("replace standard stream %d: %w", fd, err)
		}
	}
	return nil
}

// withGuestSize replaces the host's memory size and CPU count in gVisor's arguments with the guest's.
func withGuestSize(args []string, b boot) []string {
	out := slices.Clone(args)
	for _, name := range []string{"--total-memory", "--total-host-memory"} { // the second limits the size of a tmpfs
		if i := slices.Index(out, name); i >= 0 && i+1 < len(out) {
			out[i+1] = strconv.FormatInt(b.MemoryBytes, 10)
		}
	}
	if i := slices.Index(out, "boot"); i >= 0 {
		out = slices.Insert(out, i+1, "--cpu-num="+strconv.FormatInt(b.CPUs, 10))
	}
	return out
}
