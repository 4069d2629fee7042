package systemd_test

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// startWork creates a sandbox with a file and a background process, and returns its ID.
func (h host) startWork(flags string) string {
	h.t.Helper()
	id := h.ok("cloister sandbox create --timeout 1h " + flags)
	h.ok("cloister sandbox exec " + id + ` 'echo kept >/tmp/file; sleep 9999 >/dev/null 2>&1 & echo $! >/tmp/pid'`)
	return id
}

// awaitWork waits until a sandbox runs, and checks its file and its process. It does not resume the sandbox itself.
func (h host) awaitWork(id string) {
	h.t.Helper()
	h.await("cloister sandbox show "+id, `state\s+running`)
	h.await("cloister sandbox exec "+id+` 'kill -0 $(cat /tmp/pid) && cat /tmp/file'`, `^kept\n$`)
}

// TestCleanRebootLosesNothing reboots a single host with the default storage image, and with a unit as the first release installed it.
func TestCleanRebootLosesNothing(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "single")
	h.Write("/etc/cloister.yaml", light(lab, asYAML)+"storage: image\ntry-sandbox: false\n")
	h.Write("/etc/systemd/system/cloister.service", "[Unit]\nAfter=network-online.target\n[Service]\nType=notify\nKillMode=process\nTimeoutStartSec=infinity\n"+
		"ExecStart="+lab.Share()+"/cloister run\n[Install]\nWantedBy=multi-user.target\n")
	h.ok("umount /usr/sbin/mkfs.xfs; systemctl enable --now cloister; test -e /var/lib/cloister/storage.img")
	runs, paused := h.startWork(""), h.startWork("")

	h.ok("systemctl restart cloister")
	h.await("cloister events --sandbox "+runs, "adopted")
	h.fails("cloister events --sandbox " + runs + " | grep paused")

	h.ok("cloister sandbox pause " + paused) // its frozen guest stays in memory
	h.Shutdown("reboot")
	h.Boot()
	h.awaitWork(runs)
	h.ok("cloister events --sandbox "+runs, "its host was shut down", "resumed")
	h.ok("cloister sandbox show "+paused, "state paused")
	h.fails("journalctl --no-pager | grep 'Waiting for process'")

	h.ok("cloister sandbox exec " + runs + " 'echo unsaved >/tmp/file'")
	h.Reboot()
	h.await("cloister sandbox show "+runs, `(?s)state\s+lost.*recovery point`)
	h.ok("cloister sandbox recover "+runs, "returned to its recovery point")
	h.awaitWork(runs)
}

// TestPoweroffMovesSandboxes powers off a node, whose sandbox continues on the server's host.
func TestPoweroffMovesSandboxes(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	common := light(lab, asVariable) + "ONE_CLICK_RUN_QUICKCHECK=0\n"
	srv.Write("/root/.env", common+"CUBE_SANDBOX_NODE_IP="+srv.Addr.String()+"\n")
	srv.ok("cloister up --env-file .env --detach")
	token := strings.Fields(srv.ok("cloister token create 2>/dev/null"))[4]
	n1.ok("cloister join " + srv.Addr.String() + " --service --token " + token + light(lab, asFlag))
	n1.unit("active enabled")
	srv.await("cloister node ls", `n1\s+ready`)
	srv.ok("cloister node cordon srv")
	id := srv.startWork("")
	srv.ok("cloister node uncordon srv")

	n1.Shutdown("poweroff")
	srv.await("cloister sandbox show "+id, `node\s+srv`)
	srv.awaitWork(id)
}

// TestRebootBesideAFullQueue reboots a node whose room and quota waiting creates would take.
func TestRebootBesideAFullQueue(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	srv.Write("/root/.env", light(lab, asVariable)+"ONE_CLICK_RUN_QUICKCHECK=0\nCUBE_SANDBOX_NODE_IP="+srv.Addr.String()+"\n")
	srv.ok("cloister up --env-file .env --detach")
	token := strings.Fields(srv.ok("cloister token create 2>/dev/null"))[4]
	n1.ok("cloister join " + srv.Addr.String() + " --service --max-sandboxes 2 --token " + token + light(lab, asFlag))
	srv.await("cloister node ls", `n1\s+ready`)
	srv.ok("cloister node cordon srv")
	first, second := srv.startWork(""), srv.startWork("")
	srv.ok("cloister project create other && cloister project quota default --sandboxes 1")
	for _, project := range []string{"default", "other", "other"} {
		srv.ok("systemd-run cloister sandbox create --timeout 1h --metadata cloister.dev/create-wait=10m --project " + project)
	}
	const waiting = `waiting creates\s+2 for capacity, 1 for quota`
	srv.await("cloister status", waiting)

	n1.Shutdown("reboot")
	n1.Boot()
	srv.awaitWork(first)
	srv.awaitWork(second)
	srv.await("cloister status", waiting)
}
