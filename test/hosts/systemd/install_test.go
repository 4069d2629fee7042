package systemd_test

import (
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestCommandsActOnTheUnit stops, starts, reboots and removes an installed cluster whose data directory is not the default.
func TestCommandsActOnTheUnit(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	// The default route leads to a network that n1 cannot reach, and the inventory has no ip=.
	const uplink = "ip link add up0 type veth peer up1; ip addr add 10.0.2.15/24 dev up0; ip link set up0 up; ip link set up1 up; ip route replace default via 10.0.2.2"
	srv.ok(uplink)
	srv.Write("/root/hosts.ini", inventory(srv, "", n1))
	srv.Write("/root/vars.yml", "local_volume_enabled: true\nlocal_volume_storage_class: fast\n")
	srv.Write("/root/all.yaml", light(lab, asYAML)+"data-dir: /srv/data\nmax-sandboxes: 1000000\n")
	srv.ok(install+" --config all.yaml", "The cluster is ready", "ok storage class fast a volume was created", "ssh -N -L 3000:127.0.0.1:3000 "+srv.Addr.String())
	id := srv.ok("cloister sandbox create --timeout 1h")
	n1.ok("cloister status", "connected")
	srv.await("cloister logs --node n1", "link up") // from its journal

	srv.ok("cloister down", "stopped cloister.service")
	srv.unit("inactive enabled")
	srv.ok("cloister up --detach", "server is ready")
	srv.unit("active enabled")
	srv.ok("cloister storage-class ls", "fast")
	n1.ok("cloister down")
	n1.unit("inactive enabled")
	n1.ok("cloister up --detach", "n1 is ready")
	n1.ok("cloister down; cloister resume", "n1 is ready")
	n1.unit("active enabled")
	srv.await("cloister sandbox exec "+id+" -- uname", "Linux")
	srv.ok(install+" --dry-run", "keeping the settings of the last --config", "srv server nothing is missing", "n1 node nothing is missing")
	srv.ok(install+" --dry-run --limit srv", "srv server nothing is missing")

	// Flags of a manual start survive a restart of the unit, until install restores the inventory's settings.
	srv.ok("cloister up --detach --replace --api-addr 127.0.0.1:3100; systemctl restart cloister; cloister status", "127.0.0.1:3100")
	srv.ok(install, "srv server settings (api-addr), restart", "n1 node unchanged", "ok node n1")
	srv.ok("cloister status", "127.0.0.1:3000")

	// A start that fails leaves no restart loop, and does not change the stored settings.
	srv.fails("cloister up --detach --replace --api-addr 127.0.0.1:22", "address already in use")
	srv.fails("systemctl is-active cloister")
	srv.ok("cloister resume; cp /etc/cloister.yaml good.yaml; echo 'pool-mni: 1' >> /etc/cloister.yaml; cloister down", "stopped cloister.service")
	srv.fails("cloister up --detach", `unknown setting "pool-mni"`)
	srv.ok("cp good.yaml /etc/cloister.yaml")

	srv.Reboot()
	n1.Reboot()
	srv.await("cloister node ls", `n1\s+ready`)

	n1.ok("cloister leave --force", "disabled cloister.service")
	n1.unit("inactive disabled")
	n1.fails("test -e /srv/data/identity -o -e /srv/data/server")
	srv.ok(install, "n1 node join, service, start", "The cluster is ready")
	srv.ok("cloister down --purge --force", "disabled cloister.service", "`cloister reset` also deletes")
	srv.unit("inactive disabled")
	for _, h := range []host{srv, n1} {
		h.ok("cloister reset --yes --force", "nothing of Cloister is left")
		h.lacks("/srv/data /etc/cloister.yaml /usr/local/bin/cloister /etc/systemd/system/cloister.service")
	}
}

// TestServerIsReplaced replaces the server with an empty host at another address, and restores its backup there.
func TestServerIsReplaced(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	srv.Write("/root/hosts.ini", inventory(srv, "ip="+srv.Addr.String(), n1))
	srv.Write("/root/all.yaml", light(lab, asYAML))
	srv.ok(install+" --config all.yaml", "The cluster is ready")
	backup := lab.Share() + "/backup.tgz"
	srv.ok("cloister down; tar -C /var/lib/cloister -czf " + backup + " admin.key server")
	srv.PowerOff()

	next := newHost(t, lab, "next")
	next.Write("/root/hosts.ini", inventory(next, "ip="+next.Addr.String(), n1))
	next.fails(install, "n1 is a member of cluster", "restore a backup on next")
	next.lacks("/usr/local/bin/cloister /var/lib/cloister/server")

	next.ok("mkdir -p /var/lib/cloister; tar -C /var/lib/cloister -xzf " + backup)
	next.ok(install, "keeping the settings of the last --config", "n1 node server-address", "The cluster is ready")
	next.Write("/root/hosts.ini", inventory(next, "ip="+next.Addr.String()))
	next.ok(install+" --dry-run", "n1 node drain and remove from the cluster")
	next.Write("/root/hosts.ini", inventory(next, "ip=10.99.0.200", n1)+"twice ansible_host=alias ansible_user=ada\n")
	next.ok("echo " + n1.Addr.String() + " alias >> /etc/hosts")
	next.fails(install+" --dry-run", "n1 and twice are one host", "next does not have the address 10.99.0.200")

	// Without install, a running member takes the new address from join.
	next.PowerOff()
	next.Addr = netip.MustParseAddr("10.99.0.99")
	next.Boot()
	n1.ok("cloister join 10.99.0.99", "its server is 10.99.0.99:3003")
	next.await("cloister node ls", `n1\s+ready`)
	n1.fails("cloister env", "on the server")
	n1.ok("cloister status", "servers 10.99.0.99:3003:") // the old server must not get the node back
}

// TestClonedNode starts a copy of a node's data directory on a second host.
func TestClonedNode(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1, clone := newHost(t, lab, "srv"), newHost(t, lab, "n1"), newHost(t, lab, "clone")
	flags := light(lab, asFlag)
	srv.ok("cloister server --detach" + flags + "; cloister wait --for ready --timeout 1m")
	join := strings.Join(strings.Fields(srv.ok("cloister token create --uses 2 2>/dev/null"))[:5], " ")
	n1.ok(join + " --detach" + flags)
	n1.ok("tar -C /var/lib/cloister -cf " + lab.Share() + "/clone.tar identity start.json")
	clone.ok("mkdir -m 700 /var/lib/cloister; tar -C /var/lib/cloister -xf "+lab.Share()+"/clone.tar; cloister resume", "two hosts have the same identity")
	clone.ok("cloister status", "connected from "+n1.Addr.String(), "this host at "+clone.Addr.String())
	srv.ok("cloister events --type member_duplicated", "node n1: "+n1.Addr.String()+" stays connected, "+clone.Addr.String()+" is rejected")
	if out := srv.ok("cloister events --type node_registered"); strings.Count(out, "node n1 registered") != 1 {
		t.Errorf("the copy displaced the node:\n%s", out)
	}
	n1.ok("cloister down")
	clone.ok("cloister down; cloister resume", "two hosts have the same identity")
	events := func() int {
		return strings.Count(srv.ok("cloister events --type member_duplicated"), "two hosts claim")
	}
	if n := events(); n != 1 {
		t.Errorf("%d events, want one", n)
	}
	srv.ok("cloister down; cloister resume")
	clone.ok("cloister down; cloister resume", "two hosts have the same identity")
	n1.ok("cloister resume")
	clone.ok("cloister leave", "the other host remains in cluster")
	clone.ok(join + " --detach" + flags)
	srv.await("cloister node ls", `(?s)clone\s+ready.*n1\s+ready`)

	// A node that lost power is not a copy of itself, although the server has not noticed the end of its link.
	before := events() // the restarted server may have reported the copy again
	n1.Reboot()
	n1.ok("cloister resume")
	n1.await("cloister status", "connected\n")
	if events() != before {
		t.Error("the rebooted node was reported as a copy")
	}
}

// TestTemplateFailureEndsInstall installs a host on which the first template cannot be built.
func TestTemplateFailureEndsInstall(t *testing.T) {
	lab := harness.NewLab(t)
	srv := newHost(t, lab, "srv")
	srv.Write("/root/all.yaml", "base-sources: [127.0.0.1:9/base]\nproxy-drain-delay: 0s\n")
	srv.fails("cloister install --mode all-in-one --yes --config all.yaml", "fail template base its build failed", "127.0.0.1:9", "bundle create")
	srv.Write("/root/all.yaml", light(lab, asYAML)+"domain: sandbox.test\nproxy-addr: 0.0.0.0:3002\n")
	const console = "https://api.sandbox.test:3002/console/"
	if out := srv.ok("cloister install --mode all-in-one --yes --config all.yaml", "The cluster is ready", console); strings.Contains(out, "ssh -N") {
		t.Errorf("the console needs no tunnel:\n%s", out)
	}
	srv.ok("cloister user invite admin", "https://api.sandbox.test:3002/welcome#admin")
	srv.ok("cloister status --welcome", console)
	if _, err := os.Stat(srv.Path("/var/lib/cloister/tls/ca.pem")); err != nil {
		t.Error(err)
	}
	srv.ok("curl --fail --silent --cacert /var/lib/cloister/tls/ca.pem --resolve api.sandbox.test:3002:"+srv.Addr.String()+" "+console, "<html")
}
