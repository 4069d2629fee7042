//go:build emulated

package hosts_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestNetworkOfVM checks that a VM and a sandbox reach each other by name, across nodes and after a move. A sandbox outside the network
// must not reach the VM.
func TestNetworkOfVM(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Programs: []string{workloadDir}, Flags: []string{"--pool-min", "0", "--pool-max", "0"}})
	one, two := c.Nodes[0], c.Nodes[1]
	run := func(args ...string) string {
		t.Helper()
		out, code := try(t, c.Server, args...)
		if code != 0 {
			t.Fatalf("%v: exit code %d, %s", args, code, out)
		}
		return out
	}
	says := func(want string, args ...string) {
		t.Helper()
		eventually(t, vmWaitTimeout, func() error {
			if out, code := try(t, c.Server, args...); !strings.Contains(out, want) {
				return fmt.Errorf("%v: exit code %d, %q; want %q", args, code, out, want)
			}
			return nil
		})
	}
	run("network", "create", "backend")
	run("image", "add", "linux", emulator.CloudDisk(t))
	run("vm", "create", "web", "--image", "linux", "--cpus", "1", "--memory", "256MiB", "--disk", "128MiB", "--node", one.Name, "--network", "backend")
	db, stranger := inNetwork(t, c, two, "backend", "db"), inNetwork(t, c, one, "", "")
	work(t, c, c.Server, db.ID)
	says("42", "vm", "exec", "web", "echo $((6*7))")
	run("vm", "exec", "web", "echo '"+held()+"' > /tmp/held; httpd -p "+workloadPort+" -h /tmp")
	address := strings.Fields(run("dns", "lookup", "web"))[5]
	meet := func(name string) {
		t.Helper()
		for _, host := range []string{address, name + ".default.cloister.internal"} {
			c.Wait("a response from "+host, func(ctx context.Context) bool { _, ok := fetch(ctx, c, db.ID, host); return ok })
		}
		says(db.NetworkAddress, "vm", "exec", name, "nslookup db.default.cloister.internal 10.0.2.3")
		says(held(), "vm", "exec", name, "wget -q -O - http://"+db.NetworkAddress+":"+workloadPort+"/held")
	}
	meet("web")
	if out, ok := fetch(t.Context(), c, stranger.ID, address); ok {
		t.Errorf("a sandbox outside the network reaches the VM: %s", out)
	}
	run("vm", "create", "box", "--image", "linux", "--cpus", "1", "--memory", "256MiB", "--disk", "128MiB", "--user", emulator.Appliance, "--network", "backend")
	wantAddresses(t, c.Client(), "box", emulator.ApplianceAddress) // a tap device has a header before each frame
	run("vm", "rm", "box")
	run("vm", "move", "web", two.Name)
	run("vm", "rename", "web", "shop")
	meet("shop")
	run("vm", "stop", "shop", "--force")
	says("not running", "network", "show", "backend")
	run("vm", "rm", "shop")
	if out := run("network", "show", "backend"); strings.Contains(out, address) {
		t.Errorf("the network still lists the deleted VM's address: %s", out)
	}
}

// TestNetworkOfSandboxInVM checks that such a sandbox has its network address too. Its peers have the two adjacent addresses, one of which
// the VM takes for its gateway.
func TestNetworkOfSandboxInVM(t *testing.T) {
	flags := []string{"--pool-min", "0", "--pool-max", "0", "--kernel-dir", emulator.Package(t, "amd64", "linux-image-cloud-amd64")}
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Programs: []string{workloadDir}, Flags: flags})
	cliOn(t, c.Server, "network", "create", "backend")
	below := inNetwork(t, c, c.Nodes[0], "backend", "below")
	db := sandboxWith(t, c, c.Nodes[0], map[string]string{"cloister.dev/network": "backend", "cloister.dev/name": "db", "cloister.dev/engine": "qemu"})
	above := inNetwork(t, c, c.Nodes[0], "backend", "above")
	work(t, c, c.Server, db.ID)
	announcesAddress(t, c, db, below)
	bindsOwnName(t, c, db, below)
	announcesAddress(t, c, db, above)
}
