// Command guest is the first process of the guests that the tests start.
package main

import (
	"bufio"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/engine/fstest"
)

func main() {
	switch cmd, arg := os.Args[1], strings.Join(os.Args[2:], " "); cmd {
	case "sleep":
		rest()
	case "exit":
		n, _ := strconv.Atoi(arg)
		os.Exit(n)
	case "alloc-after-input":
		_, _ = os.Stdin.Read([]byte{0})
		fallthrough
	case "alloc":
		alloc(arg)
		rest()
	case "fault":
		_ = syscall.Kill(syscall.Getpid(), syscall.SIGKILL) // the first process ignores it
		os.Exit(9)
	case "serve":
		serve(arg)
	case "gulp":
		fmt.Print(gulp(arg))
	case "hoard":
		fmt.Print(hoard(arg))
	case "bystander":
		kept = append(kept, alloc("12582912"))
		fmt.Println()
		rest()
	case "store": // ending path
		storeAndEnd(os.Args[2], os.Args[3])
	case "exceed":
		exceed(arg)
	case "getxattr":
		getxattr(arg)
	case "patched":
		fmt.Print(patched(arg))
	case "signal":
		fmt.Print(signalInit())
	case "first":
		firstProcess()
	}
}

func alloc(arg string) []byte {
	n, _ := strconv.Atoi(arg)
	b := make([]byte, n)
	for i := 0; i < n; i += 4096 {
		b[i] = 1
	}
	return b
}

// serve answers one command per line: the answer's lines, then an empty one.
func serve(addr string) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		os.Exit(3)
	}
	for {
		c, err := l.Accept()
		if err != nil {
			os.Exit(4)
		}
		go func() {
			defer c.Close()
			for sc := bufio.NewScanner(c); sc.Scan(); {
				cmd, arg, _ := strings.Cut(sc.Text(), " ")
				if cmd == "hold" {
					fmt.Fprint(c, "ok\n\n")
					hold(c, "in")
					return
				}
				fmt.Fprintf(c, "%s\n\n", strings.TrimSpace(answer(cmd, arg)))
			}
		}()
	}
}

var (
	kept     [][]byte
	keptText string
)

func answer(cmd, arg string) string {
	switch cmd {
	case "cat":
		b, err := os.ReadFile(arg)
		if err != nil {
			return "error: " + err.Error()
		}
		return string(b)
	case "model":
		return model(strings.Fields(arg))
	case "cpus":
		return strconv.Itoa(runtime.NumCPU())
	case "host":
		h, _ := os.Hostname()
		return h
	case "df":
		var st syscall.Statfs_t
		if err := syscall.Statfs(arg, &st); err != nil {
			return err.Error()
		}
		return fmt.Sprint(st.Blocks*uint64(st.Bsize), st.Bavail*uint64(st.Bsize))
	case "ls":
		list, err := os.ReadDir(arg)
		if err != nil {
			return err.Error()
		}
		var names []string
		for _, e := range list {
			names = append(names, e.Name())
		}
		return strings.Join(names, " ")
	case "sum":
		b, err := os.ReadFile(arg)
		if err != nil {
			return err.Error()
		}
		return fmt.Sprintf("%d %x", len(b), sha256.Sum256(b))
	case "write": // path bytes
		return write(strings.Fields(arg))
	case "allocate": // path bytes
		return fmt.Sprint(allocate(strings.Fields(arg)))
	case "mapwrite": // path bytes
		return fmt.Sprint(writeMapped(strings.Fields(arg)))
	case "sendfile": // path bytes
		return fmt.Sprint(send(strings.Fields(arg)))
	case "rm":
		return fmt.Sprint(os.Remove(arg))
	case "mkdir", "symlink", "link", "chmod", "chown", "times", "fifo", "xattr", "sparse", "rmall":
		return fmt.Sprint(change(cmd, strings.Fields(arg)))
	case "keep":
		keptText = arg
		return "ok"
	case "kept":
		return keptText
	case "put":
		path, text, _ := strings.Cut(arg, " ")
		return fmt.Sprint(os.WriteFile(path, []byte(text), 0o600))
	case "now":
		return strconv.FormatInt(time.Now().UnixNano(), 10)
	case "random":
		b := make([]byte, 16)
		_, err := rand.Read(b)
		return fmt.Sprintf("%x %v", b, err)
	case "tick": // writes to the file every few milliseconds
		go tick(arg)
		return "ok"
	case "dial":
		c, err := net.Dial("tcp", arg)
		if err == nil {
			go hold(c, "out")
		}
		return fmt.Sprint(err)
	case "echo": // address
		return fmt.Sprint(echo(arg))
	case "block-writes":
		return fmt.Sprint(blockWrites())
	case "finish-writes":
		return finishWrites(arg == "interrupt")
	case "unecho":
		return fmt.Sprint(unecho())
	case "held":
		heldMu.Lock()
		defer heldMu.Unlock()
		return held[arg]
	case "alloc":
		kept = append(kept, alloc(arg))
		return "ok"
	case "fill": // half of the bytes as text would be, half random
		n, _ := strconv.Atoi(arg)
		b := make([]byte, n)
		_, _ = rand.Read(b)
		for i, line := 0, 0; i < n/2; line++ {
			i += copy(b[i:n/2], fmt.Sprintf("%08x INFO request %d served: path=/v1/items/%x status=200 took %d us\n", line*7919, line, line*line, line%997))
		}
		kept = append(kept, b)
		return "ok"
	case "hog": // another process takes memory
		out, err := exec.Command("/proc/self/exe", "alloc", arg).CombinedOutput()
		return fmt.Sprint(err, string(out))
	case "files": // directory count
		return manyFiles(strings.Fields(arg))
	case "gulp": // another process makes one large system call
		out, err := exec.Command("/guest", "gulp", arg).CombinedOutput()
		if err != nil {
			return err.Error()
		}
		return string(out)
	case "hoard": // kind
		return hoardBeside(arg)
	case "inodes":
		return inodes(arg)
	case "attributes": // directory
		return fmt.Sprint(manyAttributes(arg))
	case "spawn": // a process that exits immediately
		return fmt.Sprint(exec.Command("/guest", "exit", "0").Run())
	case "idle": // a process that runs until it is killed
		return fmt.Sprint(exec.Command("/guest", "sleep").Start())
	case "dmesg":
		log := make([]byte, 1<<17)
		n, err := syscall.Klogctl(3, log)
		return fmt.Sprint(strings.ReplaceAll(string(log[:max(n, 0)]), "\n", ";"), err)
	case "compute": // for that long by the process's CPU clock
		return compute(arg)
	case "patched": // whether a process is patched after that many system calls
		out, err := exec.Command("/guest", "patched", arg).CombinedOutput()
		return fmt.Sprint(string(out), " ", err)
	case "burn":
		for i := 0; i < 2e8; i++ {
			_ = i * i
		}
		return "ok"
	case "container":
		return fmt.Sprint(container())
	case "sockets":
		step, seed, _ := strings.Cut(arg, " ")
		return fmt.Sprint(sockets(step, seed))
	case "dial-inside":
		return fmt.Sprint(caught(func() { dialOutside(arg) }))
	case "hear":
		return hear(arg)
	case "hear-inside": // the container
		visits <- arg
		return <-heard
	case "fstest": // directory
		return fmt.Sprint(fstest.Run(arg))
	case "tree":
		return timed(arg, tree)
	case "stream":
		return timed(arg, stream)
	case "fill-up": // directory
		return fmt.Sprint(fstest.Fill(arg))
	case "contend": // directory rounds
		dir, rounds, _ := strings.Cut(arg, " ")
		n, _ := strconv.Atoi(rounds)
		return fmt.Sprint(fstest.Contend(dir, n))
	case "owner":
		var st syscall.Stat_t
		if err := syscall.Stat(arg, &st); err != nil {
			return err.Error()
		}
		return fmt.Sprintf("%d:%d", st.Uid, st.Gid)
	case "lock": // kind path
		return fmt.Sprint(lock(strings.Fields(arg)))
	case "open":
		f, err := os.Open(arg)
		locks = append(locks, f)
		return fmt.Sprint(err)
	case "listen": // on a Unix socket, whose clients get its path
		l, err := net.Listen("unix", arg)
		if err == nil {
			go func() {
				for c, err := l.Accept(); err == nil; c, err = l.Accept() {
					_, _ = c.Write([]byte(arg))
					c.Close()
				}
			}()
		}
		return fmt.Sprint(err)
	case "call":
		c, err := net.Dial("unix", arg)
		if err != nil {
			return "no listener"
		}
		defer c.Close()
		b, _ := io.ReadAll(c)
		return string(b)
	case "locked": // the contents of the locked files
		var all []string
		for _, f := range locks {
			b := make([]byte, 16)
			n, _ := f.ReadAt(b, 0)
			all = append(all, string(b[:n]))
		}
		return strings.Join(all, ",")
	case "grow-locked": // bytes
		n, _ := strconv.ParseInt(arg, 10, 64)
		return fmt.Sprint(locks[0].Truncate(n))
	case "delete-watched": // how path
		how, path, _ := strings.Cut(arg, " ")
		return fmt.Sprint(deleteWatched(how, path))
	case "watch": // path
		return fmt.Sprint(watch(arg))
	case "events":
		return events()
	case "cd":
		return fmt.Sprint(os.Chdir(arg))
	case "rename":
		from, to, _ := strings.Cut(arg, " ")
		return fmt.Sprint(os.Rename(from, to))
	case "bind":
		from, to, _ := strings.Cut(arg, " ")
		return fmt.Sprint(syscall.Mount(from, to, "", syscall.MS_BIND, ""))
	case "umount":
		return fmt.Sprint(syscall.Unmount(arg, 0))
	case "modified":
		var st syscall.Stat_t
		err := syscall.Lstat(arg, &st)
		return fmt.Sprint(st.Mtim.Nano(), err)
	case "changed":
		var st syscall.Stat_t
		err := syscall.Lstat(arg, &st)
		return fmt.Sprint(st.Ctim.Nano(), err)
	case "change-file": // path
		return fmt.Sprint(changeFile(arg))
	case "disk": // check path
		return fmt.Sprint(checkDisk(strings.Fields(arg)))
	case "exceed": // limit
		return exceedInChild(arg)
	case "suspended":
		return fmt.Sprint(suspended())
	case "check-numbers":
		return fmt.Sprint(checkNumbers())
	case "pages":
		return pages(strings.Fields(arg))
	case "region":
		return region(strings.Fields(arg))
	case "longarg", "arp", "unshare", "secure", "fuse", "pollclosed", "signal":
		return calls(cmd, arg)
	case "netlink", "loopback":
		return fmt.Sprint(loopback(cmd))
	case "signal-container":
		return signalContainer()
	case "mount-cgroups":
		return fmt.Sprint(syscall.Mount("none", "/sys/fs/cgroup", "cgroup2", 0, ""))
	case "mount":
		_ = os.MkdirAll("/mnt/t", 0o755)
		return fmt.Sprint(syscall.Mount("t", "/mnt/t", "tmpfs", 0, ""))
	case "exit":
		n, _ := strconv.Atoi(arg)
		os.Exit(n)
	}
	return "unknown command"
}

// lock locks a file for as long as this program runs, or says why it cannot.
func lock(args []string) error {
	f, err := os.OpenFile(args[1], os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return err
	}
	const setOFDLock = 37 // F_OFD_SETLK
	switch args[0] {
	case "flock":
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	case "ofd":
		err = syscall.FcntlFlock(f.Fd(), setOFDLock, &syscall.Flock_t{Type: syscall.F_WRLCK})
	default:
		err = syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK})
	}
	if err != nil {
		return errors.Join(err, f.Close())
	}
	locks = append(locks, f)
	return nil
}

var locks []*os.File

func write(args []string) string {
	f, err := os.Create(args[0])
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	want, _ := strconv.Atoi(args[1])
	buf := make([]byte, 1<<20)
	for i := range buf {
		buf[i] = byte(i * 7)
	}
	done := 0
	for done < want {
		n, err := f.Write(buf[:min(len(buf), want-done)])
		done += n
		if errors.Is(err, syscall.ENOSPC) {
			return fmt.Sprint(done, " ENOSPC")
		}
		if err != nil {
			return fmt.Sprint(done, " ", err)
		}
	}
	return fmt.Sprint(done, " ok")
}

func allocate(args []string) error {
	f, err := os.Create(args[0])
	if err != nil {
		return err
	}
	defer f.Close()
	size, _ := strconv.ParseInt(args[1], 10, 64)
	return syscall.Fallocate(int(f.Fd()), 0, 0, size)
}

// writeMapped fills a file through a shared mapping.
func writeMapped(args []string) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if recover() != nil {
			err = errors.New("bus error")
		}
	}()
	f, err := os.Create(args[0])
	if err != nil {
		return err
	}
	defer f.Close()
	size, _ := strconv.Atoi(args[1])
	if err := f.Truncate(int64(size)); err != nil {
		return err
	}
	b, err := syscall.Mmap(int(f.Fd()), 0, size, syscall.PROT_WRITE, syscall.MAP_SHARED)
	defer syscall.Munmap(b)
	for i := 0; i < len(b); i += 4096 {
		b[i] = 1
	}
	return err
}

// send fills a new file from a sparse one on disk, with as few calls of sendfile as possible.
func send(args []string) error {
	size, _ := strconv.Atoi(args[1])
	from, err := os.Create("/sparse")
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.Create(args[0])
	if err != nil {
		return err
	}
	defer to.Close()
	err = from.Truncate(int64(size))
	for n := 0; size > 0 && (err == nil || err == syscall.EINTR); size -= max(n, 0) {
		n, err = syscall.Sendfile(int(to.Fd()), int(from.Fd()), nil, size)
	}
	return err
}

// rest does nothing, for ever.
func rest() {
	for {
		_ = syscall.Pause()
	}
}

var (
	heldMu sync.Mutex
	held   = map[string]string{}
)

// hold waits for more from a connection that nobody writes to, and notes how that ends.
func hold(c net.Conn, name string) {
	note := func(s string) {
		heldMu.Lock()
		defer heldMu.Unlock()
		held[name] = s
	}
	note("open")
	_, err := c.Read(make([]byte, 1))
	note("ended: " + fmt.Sprint(err))
	_ = c.Close()
}

func tick(path string) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return
	}
	for {
		if _, err := f.WriteString("."); err != nil {
			return
		}
		time.Sleep(3 * time.Millisecond)
	}
}

func change(cmd string, a []string) error {
	number := func(i int) int {
		n, _ := strconv.ParseInt(a[i], 0, 64)
		return int(n)
	}
	switch cmd {
	case "mkdir":
		return os.Mkdir(a[0], 0o755)
	case "symlink":
		return os.Symlink(a[0], a[1])
	case "link":
		return os.Link(a[0], a[1])
	case "chmod":
		return syscall.Chmod(a[1], uint32(number(0)))
	case "chown":
		return os.Lchown(a[2], number(0), number(1))
	case "times":
		at := time.Unix(int64(number(0)), 0)
		return os.Chtimes(a[1], at, at)
	case "fifo":
		return syscall.Mkfifo(a[0], 0o644)
	case "xattr":
		return syscall.Setxattr(a[2], a[0], []byte(a[1]), 0)
	case "sparse": // one byte at the end
		f, err := os.Create(a[1])
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = f.WriteAt([]byte("x"), int64(number(0)-1))
		return err
	case "rmall":
		return os.RemoveAll(a[0])
	}
	return errors.ErrUnsupported
}
