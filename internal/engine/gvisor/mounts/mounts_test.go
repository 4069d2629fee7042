package mounts

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/lisafs"
	"gvisor.dev/gvisor/pkg/unet"
)

var update = flag.Bool("update", false, "write the compiled filter")

func TestMain(m *testing.M) {
	Maybe(func(int) {})
	os.Exit(m.Run()) //nolint:forbidigo // this is the tests' main
}

func needRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() == 0 {
		return
	}
	if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // test-only setting
		t.Fatal("needs root")
	}
	t.Skip("needs root")
}

// TestServe accesses a directory as a sentry does and tries to escape from it, with and without a prestarted server.
func TestServe(t *testing.T) {
	needRoot(t)
	for _, keep := range []int{0, 1} {
		t.Run(fmt.Sprintf("%d-waiting", keep), func(t *testing.T) {
			s := NewServers("/proc/self/exe")
			if err := s.Keep(keep); err != nil {
				t.Fatal(err)
			}
			tryServer(t, s)
			if err := s.Keep(0); err != nil {
				t.Error(err)
			}
		})
	}
}

// ask serves a directory, and returns a client and the root inode.
func ask(t *testing.T, servers *Servers, dir Dir) (*lisafs.Client, lisafs.Inode) {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	server := os.NewFile(uintptr(pair[1]), "server")
	err = servers.Serve(&Request{Dirs: []Dir{dir}, Socks: []*os.File{server}})
	_ = server.Close() // the process has its own
	if err != nil {
		t.Fatal(err)
	}
	sock, err := unet.NewSocket(pair[0])
	if err != nil {
		t.Fatal(err)
	}
	client, root, _, err := lisafs.NewClient(sock)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client, root
}

func walk(client *lisafs.Client, root lisafs.Inode, name string) (int, error) {
	var got lisafs.WalkResp
	req := lisafs.WalkReq{DirFD: root.ControlFD, Path: lisafs.StringArray{name}}
	err := client.SndRcvMessage(lisafs.Walk, uint32(req.SizeBytes()), req.MarshalBytes, got.CheckedUnmarshal, nil, req.String, got.String)
	return len(got.Inodes), err
}

// TestPrestartedServer checks that a prestarted server sees no host mounts, can serve a directory mounted after it started, and is replaced if
// it died.
func TestPrestartedServer(t *testing.T) {
	needRoot(t)
	s, dir := NewServers("/proc/self/exe"), t.TempDir()
	if err := s.Keep(2); err != nil {
		t.Fatal(err)
	}
	first, second := s.waiting[0].proc, s.waiting[1].proc.Pid // the pool drops a server once it is in use
	if err := first.Kill(); err != nil {
		t.Fatal(err)
	}
	if _, err := first.Wait(); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("late", dir, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	if err := os.WriteFile(dir+"/file", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	client, root := ask(t, s, Dir{Path: dir})
	if n, err := walk(client, root, "file"); n != 1 || err != nil {
		t.Errorf("a file of a directory that was mounted later: %d found, %v", n, err)
	}
	seen, err := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", second))
	if err != nil || bytes.Count(seen, []byte("\n")) != 2 {
		t.Errorf("mounts of the prestarted server, %v:\n%s\nwant its root and the directory", err, seen)
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", second))
	if err != nil || !bytes.Contains(status, []byte("\nCapEff:\t000000000000001f\n")) || !bytes.Contains(status, []byte("\nSeccomp:\t2\n")) {
		t.Errorf("want only file capabilities and a seccomp filter, %v:\n%s", err, status)
	}
	if err := s.Keep(0); err != nil {
		t.Error(err)
	}
}

func tryServer(t *testing.T, servers *Servers) {
	t.Helper()
	dir := t.TempDir()
	if err := os.Symlink("/etc", dir+"/out"); err != nil {
		t.Fatal(err)
	}
	client, root := ask(t, servers, Dir{Path: dir})
	for _, name := range []string{"..", "/", "/etc", "a/../..", ""} {
		if n, err := walk(client, root, name); err == nil && n > 0 {
			t.Errorf("walk to %q: found %d; want nothing", name, n)
		}
	}
	at := client.NewFD(root.ControlFD)
	out, err := at.MknodAt(context.Background(), "dev", unix.S_IFBLK|0o666, 0, 0, 8, 0)
	if err == nil {
		t.Errorf("a device: got %v; want an error", out)
	}
}

func TestLockRequests(t *testing.T) {
	want := lockRequest{op: lockRegion, kind: unix.F_WRLCK, start: 5, end: 1 << 62}
	if got, ok := parseLockRequest(want.String()); !ok || got != want {
		t.Errorf("got %v, %t; want %v", got, ok, want)
	}
	for _, name := range []string{"", "user.x", lockPrefix, lockPrefix + "region.1.2", lockPrefix + "region.1.5.2", lockPrefix + "region.1.-1.2", lockPrefix + "region.x.1.2"} {
		if got, ok := parseLockRequest(name); ok {
			t.Errorf("%q: got %v; want none", name, got)
		}
	}
}

// TestFilterIsExact compares the precompiled filter with the one that the process would compile as PID 1 of its namespace. With -update it
// writes the filter. Other architectures have none.
func TestFilterIsExact(t *testing.T) {
	needRoot(t)
	if os.Getpid() != 1 {
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^TestFilterIsExact$", fmt.Sprintf("-update=%t", *update))
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}
	filter, err := compileFilter()
	if err != nil {
		t.Fatal(err)
	}
	if *update {
		var b bytes.Buffer
		b.WriteString("// Code generated by TestFilterIsExact; DO NOT EDIT.\n\npackage mounts\n\nfunc compiledFilter() []uint64 {\n\treturn []uint64{\n")
		for part := range slices.Chunk(packFilter(filter), 6) {
			b.WriteString("\t\t")
			for i, n := range part {
				fmt.Fprintf(&b, "%s%#016x,", map[bool]string{true: " "}[i > 0], n)
			}
			b.WriteString("\n")
		}
		b.WriteString("\t}\n}\n")
		if err := os.WriteFile("filter_"+runtime.GOARCH+".go", b.Bytes(), 0o600); err != nil {
			t.Fatal(err)
		}
		return
	}
	if have := compiledFilter(); len(have) > 0 && !slices.Equal(unpackFilter(have), filter) {
		t.Error("the compiled filter is not that of this gVisor; run: go test ./internal/engine/gvisor/mounts -run FilterIsExact -update")
	}
}
