package systemd_test

import "testing"

func (m *manual) hostFailures(t *testing.T) {
	const page = "survive-a-host"
	hosts := manualHosts(t, "server", "spot", "dead", "old", "new")
	server, spot, dead := hosts[0], hosts[1], hosts[2]
	server.ok(installBinary + "; cloister up --detach")
	m.values["ID"] = m.find(t, page, "--checkpoint-every").rest(server)
	server.ok(m.fill("cloister sandbox checkpoint-every ID 1s"))
	server.await(m.fill("cloister sandbox show ID"), `recovery point\s+\d`)
	m.find(t, page, "sandbox show").rest(server, "recovery point")
	server.ok(m.fill("cloister sandbox kill ID"))

	m.values["SERVER"], m.values["NODE"] = "192.0.2.1", "dead"
	for _, h := range []host{spot, dead} {
		h.ok(installBinary)
		m.values["TOKEN"] = tokenFlag.FindStringSubmatch(server.ok("cloister token create"))[1]
		m.find(t, page, "--ephemeral").rest(h, "is ready")
	}
	m.find(t, page, "node evacuate").rest(spot, "stored elsewhere")
	dead.ok("cloister down")
	m.find(t, page, "node rm").rest(server)
	server.ok("! cloister node ls | grep dead")

	old, replacement := hosts[3], hosts[4]
	join := func(h host) {
		token := tokenFlag.FindStringSubmatch(server.ok("cloister token create --replace"))[1]
		h.ok(installBinary + "; cloister join 192.0.2.1 --name old --service --token " + token)
	}
	join(old)
	server.ok("cloister node cordon server")
	m.values["ID"] = server.ok("cloister sandbox create --timeout 0")
	server.ok(m.fill("cloister node uncordon server; cloister sandbox exec ID 'echo kept >file'; cloister sandbox pause ID"))
	server.await(m.fill("cloister events --sandbox ID"), "replicated")
	server.ok(m.fill("cloister sandbox resume ID"))
	old.PowerOff()
	server.await("cloister node ls", `old\s.*down`)
	join(replacement)
	server.await(m.fill("cloister sandbox show ID"), "node_removed")
	m.find(t, page, "--host-is-off").rest(server)
	server.ok(m.fill("cloister sandbox exec ID cat file"), "kept")
}
