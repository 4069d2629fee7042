package matrix_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestVMOutboundRules checks the rules of a VM that runs Linux, by what the lab's servers receive.
func TestVMOutboundRules(t *testing.T) {
	f := newFixture(t)
	cli := func(args ...string) {
		if out, code := f.cluster.Server.CLI(t.Context(), args...); code != 0 {
			t.Fatalf("%v: exit code %d, %s", args, code, out)
		}
	}
	reach := func(allowed, denied string) {
		label := f.newName() + "-x."
		script := fmt.Sprintf("echo nameserver 10.0.2.3 >/etc/resolv.conf; for u in %s %s %s; do wget -O- http://$u; done", listedAddr+"/"+label, label+denied, label+allowed)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // it may be booting
		defer cancel()
		for !f.internet.has(label + allowed + "/") {
			if out, _ := f.cluster.Server.CLI(t.Context(), "vm", "exec", "-u", "root", "web", script); !retry.Wait(ctx, time.Second) {
				t.Fatalf("the VM does not reach %s: %s", allowed, out)
			}
		}
		if f.internet.has(label+denied) || f.internet.has(listedAddr) {
			t.Errorf("the VM has reached %s or %s", denied, listedAddr)
		}
	}
	cli("image", "add", "linux", emulator.CloudDisk(t))
	cli("vm", "create", "web", "--image", "linux", "--cpus", "1", "--memory", "256MiB", "--no-internet", "--allow-out", "*.first.test")
	reach("first.test", "second.test")
	cli("vm", "set-egress", "web", "--no-internet", "--allow-out", "*.second.test")
	reach("second.test", "first.test")
}

// TestEgressAfterFailover has a new leader rotate a secret, for which it needs the secret, the sandbox's injection and the egress CA.
func TestEgressAfterFailover(t *testing.T) {
	f := newFixture(t)
	c, s := f.cluster, f.newSubject(t, []feature{outboundRules(), injectedHeaders()})
	must(t, c.Client().SetEgressCeiling(t.Context(), project, client.EgressCeiling{Allow: []string{"*.test", listedAddr}}))
	c.AddServer("server2")
	c.AddServer("server3")
	first := c.Leader()
	if out, code := first.CLI(t.Context(), "server", "step-down"); code != 0 {
		t.Fatalf("step-down: exit code %d, %s", code, out)
	}
	c.Wait("another leader", func(context.Context) bool { return c.Leader() != first })
	harness.Eventually(t, func(ctx context.Context) error {
		_, err := s.api.RotateSecret(ctx, s.name, client.RotateSecretRequest{Value: "second"})
		return err
	})
	s.eventually(t, "fetch", "https://"+injectHost+"/Key", "second")
	s.wantReach(t, []string{"second.test"}, []string{"first.test"})
	if p, err := s.api.GetProject(t.Context(), project); p.EgressCeiling == nil {
		t.Errorf("the new leader has no ceiling: %v", err)
	}
}
