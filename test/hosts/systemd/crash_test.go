package systemd_test

import (
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestUnitRestartsAfterCrash crashes a daemon that a command has started, and then one that systemd has started.
func TestUnitRestartsAfterCrash(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "srv")
	h.Write("/etc/cloister.yaml", "server-only: true\n")
	// Upgrades do not rewrite a unit, so these are the restart settings of every release.
	h.Write("/etc/systemd/system/cloister.service", "[Service]\nType=notify\nExecStart="+lab.Share()+"/cloister run\n"+
		"Restart=always\nRestartPreventExitStatus=2\n[Install]\nWantedBy=multi-user.target\n")
	h.ok("systemctl enable cloister; cloister up --detach")
	const (
		pid   = "$(systemctl show --value -p MainPID cloister)"
		state = "systemctl show -p NRestarts cloister; systemctl show -p ActiveState cloister"
	)
	for _, restarts := range []string{"NRestarts=1", "NRestarts=2"} {
		h.ok("kill -ABRT " + pid)
		h.await(state, restarts+`\s+ActiveState=active\b|failed`)
		h.unit("active enabled")
	}
	h.ok("cat /proc/"+pid+"/coredump_filter", "00000000")

	h.ok("echo 'pool-mni: 1' >> /etc/cloister.yaml; kill -ABRT " + pid)
	h.await(state, "failed")
	h.ok("systemctl show -p ExecMainStatus -p NRestarts cloister", "ExecMainStatus=2", "NRestarts=3")
}
