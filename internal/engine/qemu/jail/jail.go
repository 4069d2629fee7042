// Package jail starts QEMU and its tools with access to only what they need.
//
// Each process runs as confine.QEMUUser in its own namespaces. Its root contains the host's binaries and libraries, read-only, and the files
// that the caller specifies. It outlives its parent. The setup runs on a dedicated thread that exits afterwards.
package jail

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/lib/confine"
)

// Nobody owns the private files of jailed processes. Earlier versions run QEMU as that user, so the files stay usable after a downgrade.
// Jails get access through their group, and the directories block all other users.
const Nobody = 65534

// Bind is a host file or directory that is mounted in a jail.
type Bind struct {
	// From is the path on the host, and At the path in the jail.
	From, At string
	Writable bool
}

// Spec describes a process and its jail.
type Spec struct {
	// Root is an empty directory. Jails can share it, because each mounts its own root there.
	Root  string
	Binds []Bind
	// Devices are paths below /dev. If a device is restricted to a group other than root, the process joins that group.
	Devices []string
	// Resolvers are written to the jail's resolv.conf.
	Resolvers []netip.Addr
	// NetNS is the path of a network namespace. Empty means no network.
	NetNS string
	// Ping lets the process open ICMP echo sockets in that namespace.
	Ping bool
	// Program is a path below /usr, or one of Binds. Args does not include it.
	Program string
	Args    []string
	// Input is the standard input, or nil.
	Input *os.File
	// Output receives standard output and standard error. Files become the descriptors from 3 on.
	Output *os.File
	Files  []*os.File
	// MaxFileBytes limits the size of the files that the process writes. 0 means no limit.
	MaxFileBytes int64
	// FileTool restricts the process to the system calls and the memory that a tool for disk images needs. QEMU installs its own filter.
	FileTool bool
}

// limiter is prlimit from util-linux. A process may always lower its own limits, whereas setting those of another needs a capability that
// some hosts lack.
const limiter = "/usr/bin/prlimit"

// maxToolMemory limits the heap and the stacks of a tool, in bytes.
const maxToolMemory = 2 << 30

// command returns the command line, wrapped in limiter.
func (s *Spec) command() []string {
	// Linux counts io_uring's locked memory per user, and all jails share one. QEMU may exit if its first ring fits and a later one does not.
	// Without locked memory no ring fits, and QEMU uses epoll.
	limits := []string{limiter, "--core=0", "--memlock=0"}
	if s.MaxFileBytes > 0 {
		limits = append(limits, fmt.Sprintf("--fsize=%d", s.MaxFileBytes))
	}
	if s.FileTool {
		limits = append(limits, fmt.Sprintf("--data=%d", maxToolMemory))
	}
	return slices.Concat(limits, []string{"--", s.Program}, s.Args)
}

// Start starts the process in its jail.
func Start(s *Spec) (*os.Process, error) {
	var p *os.Process
	if err := onOwnThread(func() (err error) { p, err = s.start(); return err }); err != nil {
		return nil, fmt.Errorf("start %s: %w", filepath.Base(s.Program), err)
	}
	return p, nil
}

// onOwnThread calls do on a thread that exits afterwards.
func onOwnThread(do func() error) error {
	back := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that no other goroutine runs in the changed namespaces
		if unix.Gettid() == unix.Getpid() {
			err := onOwnThread(do) // the main thread represents the process in /proc, so occupy it and use another
			runtime.UnlockOSThread()
			back <- err
			return
		}
		back <- do()
	}()
	return <-back
}

// start changes the calling thread's namespaces permanently.
func (s *Spec) start() (*os.Process, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = null.Close() }() // nothing was written
	groups, err := groupsOf(s.Devices)
	if err != nil {
		return nil, err
	}
	if err := s.enterNetwork(); err != nil {
		return nil, err
	}
	if err := s.allowPing(); err != nil {
		return nil, err
	}
	if err := closefds.MarkCloseOnExec(); err != nil { // needs /proc
		return nil, err
	}
	if err := s.makeRoot(); err != nil {
		return nil, err
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("set no_new_privs: %w", err)
	}
	if s.FileTool {
		if err := confine.FileTool().InstallOnThread(); err != nil {
			return nil, err
		}
	}
	output := cmp.Or(s.Output, null)
	command := s.command()
	return os.StartProcess(command[0], command, &os.ProcAttr{
		Dir: "/", Env: []string{"PATH=/usr/bin", "LC_ALL=C"}, Files: append([]*os.File{cmp.Or(s.Input, null), output, output}, s.Files...),
		Sys: &syscall.SysProcAttr{
			Setsid: true, Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWIPC | unix.CLONE_NEWUTS,
			Credential: &syscall.Credential{Uid: confine.QEMUUser, Gid: confine.QEMUUser, Groups: groups},
		},
	})
}

// groupsOf returns the groups needed to access the devices that are not world-accessible.
func groupsOf(devices []string) ([]uint32, error) {
	var out []uint32
	for _, d := range devices {
		var st unix.Stat_t
		if err := unix.Stat(d, &st); err != nil {
			return nil, fmt.Errorf("stat %s: %w", d, err)
		}
		if st.Mode&0o006 != 0o006 && st.Gid != 0 {
			out = append(out, st.Gid)
		}
	}
	return out, nil
}

func (s *Spec) enterNetwork() error {
	if s.NetNS == "" {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("create network namespace: %w", err)
		}
		return nil
	}
	f, err := os.Open(s.NetNS)
	if err != nil {
		return fmt.Errorf("open network namespace: %w", err)
	}
	defer func() { _ = f.Close() }() // read-only
	if err := unix.Setns(int(f.Fd()), unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("enter network namespace: %w", err)
	}
	return nil
}

// makeRoot gives the calling thread a new root file system.
func (s *Spec) makeRoot() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("create mount namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("isolate mounts from the host: %w", err)
	}
	if err := unix.Mount("jail", s.Root, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755,size=1m"); err != nil {
		return fmt.Errorf("mount root: %w", err)
	}
	if err := errors.Join(s.bindSystem(), s.bindGiven(), s.writeResolvers()); err != nil {
		return err
	}
	return confine.PivotRoot(s.Root)
}

// bindSystem mounts the host's binaries and libraries. On most hosts, /lib and its siblings are symlinks into /usr.
func (s *Spec) bindSystem() error {
	if err := s.bind(Bind{From: "/usr", At: "/usr"}, true); err != nil {
		return err
	}
	for _, dir := range []string{"/lib", "/lib64", "/lib32", "/bin"} {
		to, err := os.Readlink(dir)
		switch {
		case err == nil:
			err = os.Symlink(to, s.Root+dir)
		case errors.Is(err, os.ErrNotExist):
			continue
		default:
			err = s.bind(Bind{From: dir, At: dir}, true)
		}
		if err != nil {
			return err
		}
	}
	for _, file := range []string{"/etc/ld.so.cache", "/etc/alternatives"} {
		if _, err := os.Stat(file); err != nil {
			continue
		}
		if err := s.bind(Bind{From: file, At: file}, true); err != nil {
			return err
		}
	}
	return nil
}

func (s *Spec) bindGiven() error {
	for _, d := range append([]string{"/dev/null", "/dev/urandom"}, s.Devices...) {
		if err := s.bind(Bind{From: d, At: d, Writable: true}, false); err != nil {
			return err
		}
	}
	for _, b := range s.Binds {
		if err := errors.Join(s.bind(b, true), shareWithJails(b.From)); err != nil {
			return err
		}
	}
	return nil
}

// shareWithJails gives the group of jailed processes the access to a file that Nobody has as its owner.
func shareWithJails(path string) error {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil || st.Uid != Nobody {
		return err
	}
	return errors.Join(os.Chown(path, -1, confine.QEMUUser), os.Chmod(path, os.FileMode(st.Mode|(st.Mode&0o700)>>3).Perm()))
}

// bind mounts a host file or directory in the jail. plain adds MS_NODEV.
func (s *Spec) bind(b Bind, plain bool) error {
	at := filepath.Join(s.Root, b.At)
	info, err := os.Stat(b.From)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil { //nolint:gosec // the jailed user must traverse it
		return err
	}
	if info.IsDir() {
		err = os.MkdirAll(at, 0o755) //nolint:gosec // as above
	} else {
		err = os.WriteFile(at, nil, 0o600)
	}
	if err != nil {
		return err
	}
	if err := unix.Mount(b.From, at, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("bind-mount %s: %w", b.From, err)
	}
	flags := uintptr(unix.MS_REMOUNT | unix.MS_BIND | unix.MS_NOSUID)
	if plain {
		flags |= unix.MS_NODEV
	}
	if !b.Writable {
		flags |= unix.MS_RDONLY
	}
	if err := unix.Mount("", at, "", flags, ""); err != nil {
		return fmt.Errorf("set mount flags of %s: %w", b.From, err)
	}
	return nil
}

func (s *Spec) writeResolvers() error {
	if len(s.Resolvers) == 0 {
		return nil
	}
	var text strings.Builder
	for _, a := range s.Resolvers {
		fmt.Fprintln(&text, "nameserver", a)
	}
	if err := os.MkdirAll(filepath.Join(s.Root, "etc"), 0o755); err != nil { //nolint:gosec // as above
		return err
	}
	return os.WriteFile(filepath.Join(s.Root, "etc", "resolv.conf"), []byte(text.String()), 0o644) //nolint:gosec // as above
}
