package systemd_test

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestContainersUnderSystemd keeps a container through a reload of systemd, a restart of the unit, and a reboot.
func TestContainersUnderSystemd(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "trusted")
	h.Write("/root/.env", light(lab, asVariable)+"ONE_CLICK_RUN_QUICKCHECK=0\nCUBE_SANDBOX_NODE_IP="+h.Addr.String()+"\n")
	h.ok("cloister up --env-file .env --detach " + strings.Join(harness.ContainerFlags(), " "))
	h.unit("active enabled")
	id := h.startWork("--engine container --memory 128MiB")

	h.ok("systemctl daemon-reload && systemctl restart cloister")
	h.awaitWork(id)
	h.fails("cloister sandbox exec " + id + " 'head -c 300M /dev/zero | tail >/dev/null'")

	h.Shutdown("reboot")
	h.Boot()
	h.await("cloister sandbox exec "+id+" cat /tmp/file", `^kept\n$`)
	h.ok("cloister events --sandbox "+id, "its host was shut down", "resumed")
}
