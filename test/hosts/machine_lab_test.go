package hosts_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// serveHostName runs a server on a host that sends the host's name to each client.
func serveHostName(t *testing.T, m *harness.Machine) {
	t.Helper()
	l, err := m.Listen(t.Context(), ":7000")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c, m.Name)
			_ = c.Close()
		}
	})
	t.Cleanup(func() { _ = l.Close(); serving.Wait() })
}

// reaches reports whether a host gets a response from another. It waits half a second, or a minute if one is expected.
func reaches(t *testing.T, from, to *harness.Machine, expected bool) bool {
	t.Helper()
	limit := 500 * time.Millisecond
	if expected {
		limit = time.Minute
	}
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	c, err := from.Dial(ctx, "tcp", net.JoinHostPort(to.Addr.String(), "7000"))
	if err != nil {
		return false
	}
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(limit))
	name, err := io.ReadAll(c)
	if err == nil && string(name) != to.Name {
		t.Fatalf("%s identified itself as %q", to.Name, name)
	}
	return err == nil
}

// TestLab partitions and heals the network between hosts.
func TestLab(t *testing.T) {
	lab := harness.NewLab(t)
	a, b, hidden := lab.Machine("a"), lab.Machine("b"), lab.NAT("hidden")
	for _, m := range []*harness.Machine{a, b, hidden} {
		serveHostName(t, m)
	}
	check := func(when string, want map[string]bool) {
		t.Helper()
		for way, hosts := range map[string][2]*harness.Machine{"ab": {a, b}, "ba": {b, a}, "ha": {hidden, a}, "ah": {a, hidden}} {
			if ok := reaches(t, hosts[0], hosts[1], want[way]); ok != want[way] {
				t.Errorf("%s: %s reaches: %t; want %t", when, way, ok, want[way])
			}
		}
	}
	whole := map[string]bool{"ab": true, "ba": true, "ha": true}
	check("whole", whole)
	lab.Partition(a, b)
	check("a and b cut", map[string]bool{"ha": true})
	lab.Heal()
	check("healed", whole)
	lab.Isolate(a)
	check("a alone", nil)
	lab.Heal()
	lab.PartitionOneWay(hidden, a)
	check("hidden cannot send to a", map[string]bool{"ab": true, "ba": true})
	lab.Heal()
	check("healed again", whole)
}

// TestLabDaemons runs an all-in-one daemon on each of two hosts, with the same listen addresses and ports.
func TestLabDaemons(t *testing.T) {
	lab := harness.NewLab(t)
	tree := harness.TinyTree(t)
	machines := []*harness.Machine{lab.Machine("one"), lab.Machine("two")}
	ids := map[*harness.Machine]string{}
	for _, m := range machines {
		m.Start("up", "--base-sources", "dir:"+tree)
		ids[m] = sandboxIn(t, m)
	}
	for _, m := range machines {
		if out, code := m.CLI(t.Context(), "sandbox", "exec", ids[m], "cat /proc/sys/kernel/hostname >/dev/null; echo $((6*7))"); code != 0 || strings.TrimSpace(out) != "42" {
			t.Errorf("%s: exit code %d, output %q", m.Name, code, out)
		}
	}
	one, two := machines[0], machines[1]
	one.Kill()
	if _, err := one.Client().GetSandbox(t.Context(), ids[one]); err == nil {
		t.Error("a killed host still responds")
	}
	if s, err := two.Client().GetSandbox(t.Context(), ids[two]); err != nil || s.State != "running" {
		t.Errorf("sandbox on the other host: %s, %v", s.State, err)
	}
	one.Again()
	if s, err := one.Client().GetSandbox(t.Context(), ids[one]); err != nil || s.State != "lost" {
		t.Errorf("sandbox on the host that lost power: %s, %v; want lost", s.State, err)
	}
	two.Stop()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := two.Client().ListNodes(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("request to a stopped host: %v; want a timeout", err)
	}
	two.Cont()
	if _, err := two.Client().ListNodes(t.Context()); err != nil {
		t.Error(err)
	}
	two.Signal(os.Interrupt)
}

// sandboxIn creates a sandbox through a host's own server.
func sandboxIn(t *testing.T, m *harness.Machine) string {
	t.Helper()
	s, err := m.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 900})
	if err != nil {
		t.Fatal(err)
	}
	return s.ID
}
