package harness

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// TestFreeRange checks that FreeRange skips the range of a node that an earlier test run left behind.
func TestFreeRange(t *testing.T) {
	NeedRoot(t)
	nft := func(text string) error {
		cmd := exec.Command("nft", "-f", "-")
		cmd.Stdin = strings.NewReader(text)
		return cmd.Run()
	}
	taken := rangeAt(0)
	if err := nft("table inet harness_taken { set guests { type ipv4_addr; flags interval; elements = { " + taken + " }; }; }"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := nft("delete table inet harness_taken"); err != nil {
			t.Error(err)
		}
	})
	if got := FreeRange(t); got == taken {
		t.Errorf("got %s, which is taken", got)
	}
}

// TestReservationsAreExclusive checks that a port or a range is not handed out twice, although no daemon uses it yet.
func TestReservationsAreExclusive(t *testing.T) {
	NeedRoot(t)
	if a, b := FreeAddr(t), FreeAddr(t); a == b {
		t.Errorf("got address %s twice", a)
	}
	if a, b := FreeRange(t), FreeRange(t); a == b {
		t.Errorf("got range %s twice", a)
	}
}

// TestLeftoversAreRemovedOnce checks that tests that start together do not fail over the hosts of a killed run.
func TestLeftoversAreRemovedOnce(t *testing.T) {
	NeedRoot(t)
	const maxPID = 1 << 22
	name := fmt.Sprintf("%s%d-1-node", labPrefix, maxPID+os.Getpid())
	dir, space := filepath.Join("/var/tmp", name), filepath.Join(netnsDir, name)
	unlock := Lock(t, leftoversLock) // other tests must not remove a part of it
	err := errors.Join(os.Mkdir(dir, 0o700), command("ip", "netns", "add", name))
	unlock()
	if err != nil {
		t.Fatal(err)
	}
	var tests sync.WaitGroup
	for range 8 {
		tests.Go(func() { removeLeftovers(t) })
	}
	tests.Wait()
	for _, path := range []string{dir, space} {
		if _, err := os.Lstat(path); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s remains: %v", path, err)
		}
	}
}
