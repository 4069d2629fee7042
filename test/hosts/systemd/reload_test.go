package systemd_test

import (
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestUnitReloads checks that systemd follows the new process through a reload, a failed one, a crash and a stop.
func TestUnitReloads(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "srv")
	h.Write("/etc/cloister.yaml", light(lab, asYAML))
	h.Write("/etc/default/cloister", asVariable("scheduler-strategy", "binpack"))
	h.ok("cloister up --service; systemctl restart cloister")
	const mainPID = "systemctl show --value -p MainPID cloister"
	id, first := h.ok("cloister sandbox create --timeout 1h"), h.ok(mainPID)
	exec := "cloister sandbox exec " + id + " "
	// The client cannot reconnect, unlike the CLI.
	h.Write("/root/open", `printf '\0\0\0\0\x3b{"process":{"cmd":"/bin/sh","args":["-c","sleep 86400;:"]}}' |
		curl -sN --noproxy '*' --data-binary @- -H 'Content-Type: application/connect+json' -H 'E2b-Sandbox-Id: `+id+`' \
		-H "X-Access-Token: $(curl -s --noproxy '*' -H "X-Api-Key: $(cat /var/lib/cloister/admin.key)" http://127.0.0.1:3000/sandboxes/`+id+` | grep -o '"envdAccessToken":"[^"]*' | cut -d'"' -f4)" \
		-o /root/out http://127.0.0.1:3002/process.Process/Start`)
	open := func() {
		h.ok("rm -f /root/out; systemd-run --quiet --unit client bash /root/open")
		h.await("cat /root/out", `"pid"`)
	}
	open()

	h.fails("echo 'pool-mni: 1' >> /etc/cloister.yaml; systemctl reload cloister")
	h.ok(mainPID+"; journalctl --sync; journalctl -u cloister", first, "pool-mni")
	h.ok("sed -i /pool-mni/d /etc/cloister.yaml; : > /etc/default/cloister; systemctl reload cloister")
	h.unit("active enabled")
	h.ok("cloister schedule show; "+exec+"uname", "spread", "Linux")
	h.ok("cloister status; systemctl is-active client", "finishing process "+first+",")
	h.ok("cloister doctor || :", "a shutdown has the time")

	h.ok("kill -KILL $(" + mainPID + ")")
	h.await("systemctl show -p NRestarts cloister; systemctl show -p ActiveState cloister", `NRestarts=1\s+ActiveState=active\b`)
	h.await("test ! -e /proc/"+first+" && ! systemctl is-active client", "")

	h.ok("systemctl reset-failed")
	second := h.ok(mainPID)
	open()
	h.ok("systemctl reload cloister; systemctl stop cloister")
	h.unit("inactive enabled")
	h.await("test ! -e /proc/"+second, "")
}
