package harness

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Tests run concurrently in separate processes. This file hands out what they share on the host: ports, address ranges, caches.

// Lock blocks until no other test on this host holds the named lock.
func Lock(tb testing.TB, name string) (unlock func()) {
	tb.Helper()
	for {
		if held, ok := tryLock(tb, name); ok {
			return func() { _ = held.Close() }
		}
		select {
		case <-tb.Context().Done():
			tb.Fatalf("wait for lock %s: %v", name, tb.Context().Err())
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// tryLock binds an abstract socket. The kernel releases the name when the process exits, and no file remains.
func tryLock(tb testing.TB, name string) (io.Closer, bool) {
	tb.Helper()
	held, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: "@cloister-test/" + name, Net: "unixgram"})
	if errors.Is(err, unix.EADDRINUSE) {
		return nil, false
	}
	if err != nil {
		tb.Fatalf("lock %s: %v", name, err)
	}
	return held, true
}

// reserve holds a name until the test ends. It returns false if another test holds the name.
func reserve(tb testing.TB, name string) bool {
	tb.Helper()
	held, ok := tryLock(tb, name)
	if ok {
		tb.Cleanup(func() { _ = held.Close() })
	}
	return ok
}

// FreeAddr reserves a loopback address until the test ends. The port is below the kernel's ephemeral range, so that no
// outgoing connection takes it while a daemon restarts.
func FreeAddr(tb testing.TB) string {
	tb.Helper()
	const first, count = 20000, 10000
	for i := range count {
		addr := "127.0.0.1:" + strconv.Itoa(first+(os.Getpid()*7+i)%count)
		if !reserve(tb, addr) {
			continue
		}
		if l, err := (&net.ListenConfig{}).Listen(tb.Context(), "tcp", addr); err == nil && l.Close() == nil {
			return addr
		}
	}
	tb.Fatalf("no free port from %d to %d", first, first+count-1)
	return ""
}

const rangeCount = 64 * 16

// rangeAt returns the nth address range that this process tries. Labs, networks and tests with fixed ranges use 10.98.0.0 and above.
func rangeAt(n int) string {
	at := n + os.Getpid()*7
	return fmt.Sprintf("10.%d.%d.0/20", 32+at%64, at/64%16*16)
}

// FreeRange reserves an address range until the test ends. It skips ranges in the host's nftables rules: a killed test run leaves
// the rules of its nodes, and a daemon rejects a range that another node uses.
func FreeRange(tb testing.TB) string {
	tb.Helper()
	rules, err := exec.CommandContext(tb.Context(), "nft", "list", "ruleset").Output()
	if err != nil {
		tb.Fatalf("list the host's nftables rules: %v", err)
	}
	for n := range rangeCount {
		if free := rangeAt(n); !bytes.Contains(rules, []byte(free)) && reserve(tb, free) {
			return free
		}
	}
	tb.Fatal("all address ranges for tests are in use: `nft list tables` shows the nodes that use them")
	return ""
}

// InstallPackages runs `npm ci` in dir unless its node_modules is newer than its lock file.
func InstallPackages(tb testing.TB, dir string) {
	tb.Helper()
	defer Lock(tb, "npm/"+filepath.Base(dir))()
	installed, err := os.Stat(filepath.Join(dir, "node_modules", ".package-lock.json"))
	if lock, lockErr := os.Stat(filepath.Join(dir, "package-lock.json")); err == nil && lockErr == nil && !installed.ModTime().Before(lock.ModTime()) {
		return
	}
	cmd := exec.CommandContext(tb.Context(), "npm", "ci", "--prefer-offline", "--no-fund", "--no-audit")
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "PLAYWRIGHT_SKIP_BROWSER_DOWNLOAD=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		tb.Fatalf("npm ci in %s: %v\n%s", dir, err, out)
	}
}

// build compiles the command in dir without cgo and copies it to the path to. A binary that is already in the directory $TEST_PROGRAMS
// counts as current: the runner starts with an empty directory, and a host without Go with a full one.
// The commands' directories must therefore have distinct names.
func build(tb testing.TB, dir, to string) {
	tb.Helper()
	name := filepath.Base(dir)
	defer Lock(tb, "build/"+name)()
	current := os.Getenv("TEST_PROGRAMS") //nolint:forbidigo // a setting of the tests
	built := filepath.Join(cmp.Or(current, filepath.Join(Root(), "bin", "tests", "programs")), name)
	if _, err := os.Stat(built); err != nil || current == "" { //nolint:gosec // the path is the caller's choice
		cmd := exec.CommandContext(tb.Context(), "go", "build", "-trimpath", "-ldflags=-s -w", "-o", built, "./"+dir) //nolint:gosec // the test's own command
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			tb.Fatalf("build %s: %v\n%s", dir, err, out)
		}
	}
	if err := command("cp", built, to); err != nil {
		tb.Fatal(err)
	}
}
