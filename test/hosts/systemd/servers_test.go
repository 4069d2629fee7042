package systemd_test

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// group returns a section of an inventory.
func group(name string, hosts ...host) string {
	var text strings.Builder
	fmt.Fprintf(&text, "[%s]\n", name)
	for _, h := range hosts {
		fmt.Fprintf(&text, "%s ansible_host=%s\n", h.Name, h.Addr)
	}
	return text.String()
}

const (
	createOn     = "cloister sandbox create --timeout 1h --metadata cloister.dev/node-selector=cloister.dev/hostname="
	threeServers = "3 servers are ready, and 1 can fail"
)

// lead makes a server the leader.
func (h host) lead() {
	h.t.Helper()
	h.await("cloister server step-down --to "+h.Name+" >/dev/null 2>&1 || :; cloister server ls", h.Name+`\s.*leader`)
}

// TestInstallSeveralServers installs three servers, loses the first one and its disk, upgrades the cluster, and removes it.
func TestInstallSeveralServers(t *testing.T) {
	lab := harness.NewLab(t)
	s1, s2, s3, n1 := newHost(t, lab, "s1"), newHost(t, lab, "s2"), newHost(t, lab, "s3"), newHost(t, lab, "n1")
	servers := group("kube-master", s1, s2) + group("etcd", s3)
	n1.Write("/root/hosts.ini", servers+group("kube-node", s1, s2))
	n1.Write("/root/all.yaml", light(lab, asYAML))
	storePort := fmt.Sprintf("s3 (%s): TCP 3008 from the other servers", s3.Addr)
	n1.ok(install+" --config all.yaml", threeServers, "The cluster is ready", "admin.key on s1", storePort)
	n1.ok(install, "s1 server unchanged s2 server unchanged s3 server unchanged")
	s2.ok("cloister status --welcome", storePort, "key create NAME --role admin")
	s2.ok("cloister key create NAME --role admin")
	id := s3.ok(createOn + "s2")

	t.Log("the leader loses power")
	s1.lead()
	s1.PowerOff()
	s3.await("cloister sandbox exec "+id+" -- uname", "Linux")
	n1.Write("/root/hosts.ini", servers+group("kube-node", s1, s2, n1))
	n1.fails(install, "s1 server failed", "s2 server unchanged", "n1 node done", "server s1 is unreachable", "ok node n1")
	binary, version := harness.Variant(t, lab.Share(), "c")
	upgrade := binary + " install -i hosts.ini --yes"
	n1.fails(upgrade+" --health-timeout 5s", "would cost the quorum", "n1 node failed not changed")
	for _, h := range []host{s2, s3, n1} {
		h.ok("cmp /usr/local/bin/cloister " + lab.Share() + "/cloister")
	}
	s1.Boot()
	s1.await("cloister server ls -o json", `"fault_tolerance": 1`)

	t.Log("the first server loses its data")
	s1.ok("systemctl disable cloister")
	s1.Reboot()
	for _, h := range []host{s2, s3, n1} {
		h.ok("ip neigh flush all") // s1 has a new MAC address
	}
	s1.ok("rm -r /var/lib/cloister /usr/local/bin/cloister")
	n1.ok(install+" --limit s1", "s1 has lost its data", "s1 server done program, join, service, start", threeServers)
	s1.unit("active enabled")
	s1.ok("cloister sandbox exec "+id+" -- uname", "Linux")

	t.Log("upgrade")
	s2.lead()
	out := n1.ok(upgrade, threeServers, "The cluster is ready", version)
	checkOrder(t, out, "restarting|healthy", "s1,s1,s3,s3,s2,s2,n1,n1")
	s1.ok("cloister sandbox exec "+id+" -- uname", "Linux")

	t.Log("uninstall")
	n1.fails("cloister reset -i hosts.ini --yes", "there are 1 sandboxes")
	s1.ok("cloister sandbox kill " + id)
	n1.fails("cloister reset -i hosts.ini --yes --limit 's*'", "node n1 would have no server")
	n1.ok(binary+" reset -i hosts.ini --yes", "nothing of Cloister is left")
	for _, h := range []host{s1, s2, s3, n1} {
		h.lacks("/var/lib/cloister /usr/local/bin/cloister")
	}
}

// TestInstallPromotesNodes makes the nodes of a cluster servers, and then removes servers again.
func TestInstallPromotesNodes(t *testing.T) {
	lab := harness.NewLab(t)
	s1, s2, s3 := newHost(t, lab, "s1"), newHost(t, lab, "s2"), newHost(t, lab, "s3")
	s2.Write("/root/hosts.ini", group("server", s1)+group("node", s1, s2, s3)+group("proxy", s3))
	s2.Write("/root/all.yaml", light(lab, asYAML))
	s2.ok(install+" --config all.yaml", "The cluster is ready")
	id := s1.ok(createOn + "s2")
	const unchanged = "s1 server nothing is missing"

	s2.Write("/root/hosts.ini", group("server", s1, s2, s3)+group("node", s1)+group("proxy", s3))
	s2.ok("cloister install -i hosts.ini", "s2 is listed as a server, but remains a node", "s2 node unchanged s3 node unchanged s3-proxy proxy unchanged")

	t.Log("a firewall blocks the store port")
	const block = "nft 'add table inet test; add chain inet test in { type filter hook input priority 0; }; add rule inet test in tcp dport 3008 reject'"
	s1.ok(block)
	s2.fails(install+" --dry-run", "s2 server nothing: ports: s2 cannot reach "+s1.Addr.String()+":3008")
	s1.ok("nft delete table inet test")
	s2.ok(block)
	s2.fails(install+" --limit s2", "cannot reach this host's store port")
	s2.unit("active enabled")
	s2.ok("nft delete table inet test")

	t.Log("promotion")
	s2.ok(install, unchanged, "s2 is a node and becomes a server", threeServers, "ok node s2", "ok node s3")
	s3.ok("cloister sandbox exec "+id+" -- uname", "Linux")
	s2.ok(install+" --dry-run", unchanged, "s2 server nothing is missing", "s3 server nothing is missing")

	t.Log("all servers are stopped")
	for _, h := range []host{s1, s2, s3} {
		h.ok("cloister down")
	}
	s2.ok(install, "s1 server done start s2 server done start s3 server done start", threeServers)

	t.Log("the leader is deleted from the inventory, and another server is reset")
	s1.lead()
	s2.Write("/root/hosts.ini", group("server", s2, s3))
	s2.fails("cloister install -i hosts.ini", "s1 server drain and remove from the cluster", "--yes")
	s2.ok(install, "s1 server removed", "stops if either fails")
	s1.ok("cloister reset --yes", "nothing of Cloister is left")
	s2.ok("cloister reset -i hosts.ini --yes --limit s3", "nothing of Cloister is left")
	s2.await("cloister sandbox exec "+id+" -- uname", "Linux")
}

// TestInstallGrowsReleasedCluster upgrades a cluster in which version 0.2 has made two of three masters nodes. It then changes a setting,
// and replaces a dead server.
func TestInstallGrowsReleasedCluster(t *testing.T) {
	lab := harness.NewLab(t)
	old := lab.Share() + "/old"
	if out, err := exec.Command("cp", harness.Release(t, harness.Release02), old).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	s1, s2, s3, n1 := newHost(t, lab, "s1"), newHost(t, lab, "s2"), newHost(t, lab, "s3"), newHost(t, lab, "n1")
	n1.Write("/root/hosts.ini", group("kube-master", s1, s2, s3)+group("kube-node", n1))
	n1.Write("/root/all.yaml", light(lab, asYAML))
	n1.ok(old+" install -i hosts.ini --yes --config all.yaml", "s2 node done")
	ids := []string{s1.ok(createOn + "s2"), s1.ok(createOn + "n1")}
	for _, h := range []host{s2, s3, n1, s1} { // 0.2 allows no rolling upgrade
		h.ok("systemctl stop cloister; install " + lab.Share() + "/cloister $(command -v cloister)")
	}
	for _, h := range []host{s1, s2, s3, n1} {
		h.ok("systemctl start cloister")
	}
	checkOrder(t, n1.ok(install, threeServers, "The cluster is ready"), "joining$", "s2,s3")

	s1.lead()
	n1.Write("/root/all.yaml", light(lab, asYAML)+"max-sandboxes: 77\n")
	out := n1.ok(install+" --config all.yaml", threeServers)
	checkOrder(t, out, "reloading|restarting|synchronizing", "s2,s2,s3,s3,s1,s1,n1")

	s1.ok("cloister node cordon s2; cloister node cordon n1; cloister volume create data; cloister node uncordon s2; cloister node uncordon n1")
	s3.PowerOff()
	s2.await("cloister server ls", `s3\s.*unreachable`)
	n1.Write("/root/hosts.ini", group("kube-master", s1, s2, n1))
	n1.fails(install, "node s3 has 1 volumes", "cloister server rm s3")
	s1.ok("cloister server rm s3 --force")
	n1.ok(install, "n1 server done", threeServers, "The cluster is ready")
	for _, id := range ids {
		n1.ok("cloister sandbox exec "+id+" -- uname", "Linux")
	}
}

// TestInstallReplacesNode replaces the only node in one run. A sandbox that cannot move then blocks the removal of the new one.
func TestInstallReplacesNode(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1, n2 := newHost(t, lab, "srv"), newHost(t, lab, "n1"), newHost(t, lab, "n2")
	srv.Write("/root/hosts.ini", group("server", srv)+group("node", n1))
	srv.Write("/root/all.yaml", light(lab, asYAML))
	srv.ok(install+" --config all.yaml", "The cluster is ready")
	id := srv.ok("cloister sandbox create --timeout 1h")

	srv.Write("/root/hosts.ini", group("server", srv)+group("node", n2))
	srv.ok(install, "draining n1", "The cluster is ready")
	srv.ok("cloister sandbox exec "+id+" -- uname", "Linux")

	srv.ok("cloister volume create data; cloister sandbox create --timeout 1h --volume data:/data")
	n1.ok("cloister reset --yes --force")
	srv.Write("/root/hosts.ini", group("server", srv)+group("node", n1))
	srv.fails(install, "drain n2:", "volume")
}

// checkOrder checks which hosts, in order, have printed the progress messages that match a pattern.
func checkOrder(t *testing.T, out, pattern, want string) {
	t.Helper()
	var got []string
	for _, m := range regexp.MustCompile(`(?m)^(\w+) +(`+pattern+`)`).FindAllStringSubmatch(out, -1) {
		got = append(got, m[1])
	}
	if strings.Join(got, ",") != want {
		t.Errorf("%s: got %q, want %s in:\n%s", pattern, got, want, out)
	}
}
