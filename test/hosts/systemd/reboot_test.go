package systemd_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestEnvFileHostsSurviveReboot reboots hosts that were started with an env file, and changes the server's address.
func TestEnvFileHostsSurviveReboot(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	common := light(lab, asVariable) + "ONE_CLICK_RUN_QUICKCHECK=0\nCUBE_SANDBOX_NETWORK_CIDR=10.100.0.0/18\n"
	control := func() {
		srv.Write("/root/.env", common+"CUBE_SANDBOX_NODE_IP="+srv.Addr.String()+"\nCLOISTER_API_ADDR=127.0.0.1:3100\nCLOISTER_DATA_DIR=/srv/data\n")
	}
	compute := func(more string) {
		n1.Write("/root/.env", common+"ONE_CLICK_DEPLOY_ROLE=compute\nCUBE_SANDBOX_NODE_IP="+n1.Addr.String()+"\nONE_CLICK_CONTROL_PLANE_IP="+srv.Addr.String()+"\n"+more)
	}
	control()
	srv.ok("cloister up --env-file .env --detach; rm .env", "enabled cloister.service", "Choose a password")
	srv.unit("active enabled")
	token := "CLOISTER_JOIN_TOKEN=" + strings.Fields(srv.ok("cloister token create 2>/dev/null"))[4] + "\n"

	compute(token)
	n1.ok("cloister join --env-file .env --detach --no-service", "n1 is ready")
	n1.unit("inactive")
	n1.ok("cloister down; cloister resume; nft list ruleset", "10.100.0.0/18")
	n1.ok("cloister join --env-file .env --detach", "enabled cloister.service")
	n1.unit("active enabled")

	srv.Reboot()
	n1.Reboot()
	srv.await("cloister node ls", `n1\s+ready`)
	srv.ok("cloister status", "127.0.0.1:3100")
	n1.ok("nft list ruleset", "10.100.0.0/18")

	srv.PowerOff()
	srv.Addr = netip.MustParseAddr("10.99.0.99")
	srv.Boot()
	control()
	srv.ok("cloister up --env-file .env --detach")
	compute(token)
	n1.ok("cloister join --env-file .env --detach")
	srv.await("cloister node ls", `n1\s+ready`)

	n1.ok("cloister join --env-file .env --detach --no-service")
	n1.unit("inactive disabled")
	srv.ok("cloister reset --yes --force", "nothing of Cloister is left")
	srv.lacks("/srv/data /etc/cloister /usr/local/bin/cloister /etc/systemd/system/cloister.service")
}

// TestLaunchedHostsSurviveReboot reboots a host while it waits for the founder, and both hosts once they are a cluster.
func TestLaunchedHostsSurviveReboot(t *testing.T) {
	lab := harness.NewLab(t)
	one, two := newHost(t, lab, "one"), newHost(t, lab, "two")
	launch := "cloister launch --detach --try-sandbox=false" + light(lab, asFlag)
	two.fails(launch+" --id 2 --token short", "it must have 16 or more")
	two.unit("inactive disabled")
	launch += " --token 'our very own phrase'"
	two.ok(launch+" --id 2 "+one.Addr.String(), "enabled cloister.service")
	two.fails("ps -eo args | grep 'very ow[n]'")
	two.Reboot()
	two.await("systemctl is-active multi-user.target cloister", `^active\nactive\n$`)
	one.ok(launch+" --id 1 --api-addr 127.0.0.1:3100", "Cloister is ready")
	one.await("cloister node ls", `two\s+ready`)

	// The founder returns at another address, which the member learns from it.
	one.PowerOff()
	one.Addr = netip.MustParseAddr("10.99.0.99")
	two.Reboot()
	one.Boot()
	one.await("cloister node ls", `(?s)one\s+ready.*two\s+ready`)
	one.ok("cloister status", "127.0.0.1:3100")
	two.ok("cloister down")
	two.unit("inactive enabled")
	two.ok("cloister resume")
	two.unit("active enabled")
	two.ok("touch /var/lib/cloister/.launch.json.123; cloister reset --yes", "nothing of Cloister is left") // as after a power cut during a write
	two.unit("inactive")
}

// TestServiceAdoptsAPlainStart runs the daemon's part of `make up` and `make install`, and then reboots.
func TestServiceAdoptsAPlainStart(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "laptop")
	h.ok("cloister up --detach --replace --try-sandbox=false --api-addr 127.0.0.1:3100" + light(lab, asFlag))
	id := h.ok("cloister sandbox create --timeout 1h")
	h.ok("cloister sandbox exec " + id + " 'echo kept > /tmp/file'")
	h.ok("cloister up --service", "enabled cloister.service", "127.0.0.1:3100")
	h.unit("active enabled")
	h.ok("cloister up --service")
	h.Shutdown("reboot")
	h.Boot()
	h.await("cloister sandbox exec "+id+" 'cat /tmp/file'", "kept")
	h.fails("cloister up --service --data-dir /srv/other", "cannot install cloister.service")
	h.ok("cloister sandbox kill "+id+"; cloister reset --yes", "nothing of Cloister is left")
}

// TestPlainStartInstallsNoService starts a daemon as `make up` does, and stops one that an operator's own unit runs.
func TestPlainStartInstallsNoService(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "laptop")
	h.ok("CLOISTER_API_ADDR=127.0.0.1:3100 cloister up --detach --replace --try-sandbox=false" + light(lab, asFlag))
	h.unit("inactive")
	h.ok("cloister down; cloister up --detach; cloister status", "using settings of the last start: api-addr, base-sources", "127.0.0.1:3100")
	h.ok("cloister up --detach --replace --try-sandbox=false --pool-min 0 --pool-max 0; cloister status", "no longer apply: api-addr", "127.0.0.1:3000")

	h.ok("cloister down")
	h.Write("/etc/systemd/system/own.service", "[Service]\nType=notify\nRestart=always\nExecStart="+lab.Share()+"/cloister up\n[Install]\nWantedBy=multi-user.target\n")
	h.ok("systemctl enable --now own; cloister down --purge --yes", "disabled own.service")
	h.fails("systemctl is-active own || test -e /var/lib/cloister")

	// The commands of a unit must not act on that unit.
	binary := lab.Share() + "/cloister"
	h.Write("/etc/systemd/system/cloister.service", "[Service]\nType=oneshot\nRemainAfterExit=yes\nKillMode=process\nExecStop="+binary+" down --wait 10m\n"+
		"ExecStart="+binary+" up --detach --replace --try-sandbox=false"+light(lab, asFlag)+"\n")
	h.ok("timeout 120 systemctl start cloister; cloister status; timeout 80 systemctl stop cloister")
	h.fails("cloister status")
}
