package systemd_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
)

// resolve makes names resolve to an address on this host.
func (h host) resolve(address, names string) {
	h.t.Helper()
	h.ok("echo " + address + " " + names + " >> /etc/hosts")
}

// createToken runs a block that prints a join command, and makes its token the value of TOKEN.
func (m *manual) createToken(server host, b *block) {
	server.t.Helper()
	m.values["TOKEN"] = tokenFlag.FindStringSubmatch(b.rest(server, "--token "))[1]
}

func (m *manual) envFiles(t *testing.T) {
	const page = "join"
	hosts := manualHosts(t, "control", "compute")
	server, node := hosts[0], hosts[1]
	server.ok(installBinary)
	node.ok(installBinary + "; ip addr add 192.0.2.7/24 dev eth0")
	server.Write("/home/ada/.env", m.find(t, page, "ROLE=control").text)
	m.find(t, page, "up --env-file").rest(server, "Cloister is ready")
	m.createToken(server, m.find(t, page, "token create"))
	node.Write("/home/ada/.env", m.fill(m.find(t, page, "ROLE=compute").text))
	m.find(t, page, "join --env-file").rest(node, "compute is ready")
	server.ok("echo CLOISTER_DEBUG_ADDR=127.0.0.1:3009 >> /home/ada/.env")
	m.find(t, page, "up --env-file").rest(server, "Cloister is ready")
	for _, h := range hosts {
		h.unit("active enabled")
		server.await("cloister node ls", h.Name+`\s+ready`)
	}

	for _, command := range []string{"doctor", "smoke"} {
		m.find(t, "troubleshoot", "cloister "+command).rest(server)
	}
	server.ok("id=$(cloister sandbox create); cloister sandbox snapshot $id --name before-upgrade; cloister sandbox kill $id")
	for _, command := range []string{"sandbox restart --outdated", "sandbox create"} {
		m.find(t, "upgrade", "cloister "+command).rest(server)
	}
	m.monitor(t, server, node)
	m.firewall(t, node) // last, because smoke reports its problem until the node's next check
}

// firewall closes a host's forward chain, and opens it with the commands that doctor prints.
func (m *manual) firewall(t *testing.T, h host) {
	t.Helper()
	remedies := func() (out []string) {
		var all []preflight.Finding
		if err := json.Unmarshal([]byte(h.ok("cloister doctor -o json 2>/dev/null")), &all); err != nil {
			t.Fatal(err)
		}
		for _, f := range all {
			if f.Check == "firewall" && f.Level != preflight.LevelOK {
				out = append(out, f.Remedy)
			}
		}
		return out
	}
	h.ok("nft 'add table inet filter; add chain inet filter forward { type filter hook forward priority 0; policy drop; }'")
	m.find(t, "open-the-firewall", "cloister doctor").rest(h, "warn firewall")
	h.ok(strings.Join(remedies(), "\n"))
	m.find(t, "open-the-firewall", "cloister doctor").rest(h, "ok firewall", "ok cluster ports")
}

func (m *manual) monitor(t *testing.T, server, node host) {
	t.Helper()
	const page = "monitor"
	m.find(t, page, "key create").rest(server)
	key := "E2B_API_KEY=$(sudo cat /var/lib/cloister/admin.key)"
	m.find(t, page, "3000/metrics").after(key).rest(server, "cloister_lifecycle_leading 1")
	m.values["ID"], m.values["NAME"] = server.ok("cloister sandbox create"), node.Name
	defer clear(m.values) // other pages use ID as a variable
	m.find(t, page, "events --since").rest(server, m.values["ID"])
	watch := m.find(t, page, "/v1/watch")
	watch.lines[0] = key + "; " + watch.lines[0]
	watch.follow(server, "event: hello")
	logs := m.find(t, page, "logs --follow")
	logs.follow(server, "level")
	logs.next(server, "link up")
	profile := m.find(t, page, "pprof")
	profile.next(server)
	profile.omit(t, "go tool pprof")
	server.ok("gzip --test < /home/ada/heap.pb")
}

func (m *manual) servers(t *testing.T) {
	const page = "servers"
	hosts := manualHosts(t, "host1", "host2", "host3")
	for _, h := range hosts {
		h.ok(installBinary + "; printf 'CLOISTER_DOMAIN=sandbox.example.org\\nCLOISTER_API_ADDR=0.0.0.0:3000\\n' >> /etc/default/cloister")
		h.resolve("192.0.2.1", "server1.example.com host1.sandbox.example.org")
		h.resolve("192.0.2.2", "server2.example.com host2.sandbox.example.org")
		h.resolve("192.0.2.3", "host3.sandbox.example.org")
	}
	hosts[0].ok("cloister up --detach")
	m.createToken(hosts[0], m.find(t, page, "token create"))
	m.find(t, page, "--cluster-advertise").rest(hosts[1])
	hosts[0].await("cloister server ls", `host2\s.*ready`)
	m.createToken(hosts[0], m.find(t, page, "token create"))
	m.find(t, page, "join 192.0.2.1").rest(hosts[2])
	hosts[0].await("cloister server ls -o json", `"fault_tolerance": 1`)
	m.find(t, page, "server ls").rest(hosts[0], "host1", "host2", "host3")
	hosts[0].lead()
	m.find(t, page, "step-down").rest(hosts[0])
	hosts[0].await("cloister server ls", `host2\s.*leader`)

	key := hosts[0].ok("cat /var/lib/cloister/admin.key")
	hosts[0].PowerOff()
	m.find(t, page, "CLOISTER_API_URL").after("export SSL_CERT_FILE=/var/lib/cloister/tls/ca.pem E2B_API_KEY="+key).
		then("cloister server ls").rest(hosts[2], "host2 leader")

	hosts[2].PowerOff()
	m.find(t, page, "server recover").rest(hosts[1])
	hosts[1].ok("cloister restore status; cloister restore finish --yes; cloister server ls", "host2 leader")
}

func (m *manual) proxies(t *testing.T) {
	const page = "proxies"
	hosts := manualHosts(t, "server", "node2", "edge-1")
	server := hosts[0]
	for _, h := range hosts {
		h.ok(installBinary)
	}
	server.ok("cloister server --detach")
	m.createToken(server, m.find(t, page, "token create"))
	m.find(t, page, "join 192.0.2.1").rest(hosts[1], "node2 is ready")
	hosts[1].await("curl --fail --silent http://127.0.0.1:3002/readyz", "ok")
	server.await("cloister proxy ls", `node2\s+ready`)
	m.find(t, page, "proxy ls").rest(server, "node2 ready", "BEHIND", "CONNECTIONS", "REQUESTS")

	hosts[2].ok("nft 'add table inet test; add chain inet test out { type filter hook output priority 0; }; add rule inet test out oifname eth0 ct state new reject'")
	server.resolve("192.0.2.3", "edge-1")
	server.ok("ssh-keyscan edge-1 > /etc/ssh/ssh_known_hosts")
	m.createToken(server, m.find(t, page, "token create"))
	login, session := m.find(t, page, "ssh -R"), m.find(t, page, "--link-addr")
	login.lines, session.lines = slices.Concat([]string{login.lines[0] + " <<END", "set -e"}, session.lines, []string{"END"}), nil
	login.rest(server)
	m.find(t, page, "--proxies").rest(server)
	server.await("cloister proxy ls", `edge-1\s+ready`)
}
