package systemd_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestCallsDuringAReboot calls a sandbox continuously while its node reboots, for long enough that the node counts as down.
func TestCallsDuringAReboot(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	srv.Write("/root/.env", light(lab, asVariable)+"ONE_CLICK_RUN_QUICKCHECK=0\nCUBE_SANDBOX_NODE_IP="+srv.Addr.String()+"\n")
	srv.ok("cloister up --env-file .env --detach")
	token := strings.Fields(srv.ok("cloister token create 2>/dev/null"))[4]
	n1.ok("cloister join " + srv.Addr.String() + " --service --token " + token + light(lab, asFlag))
	srv.await("cloister node ls", `n1\s+ready`)
	srv.ok("cloister node cordon srv")
	id := srv.startWork("")
	calls := map[string]string{"command": "exec " + id + " true", "timeout": "timeout " + id + " 1h"}
	for name, call := range calls {
		srv.ok("systemd-run sh -c 'while sleep 0.2; do cloister sandbox " + call + " >/dev/null && echo ok; done >>/root/" + name + " 2>&1'")
		srv.await("cat /root/"+name, "ok")
	}

	n1.Shutdown("reboot")
	srv.await("cloister node ls", `n1\s+down`)
	n1.Boot()
	srv.awaitWork(id)
	final := regexp.MustCompile(`(?i)not found|killed|not running|is paused`)
	for name := range calls {
		srv.await("tail -n 1 /root/"+name, "^ok")
		answers := srv.ok("sort -u /root/" + name)
		t.Logf("%s:\n%s", name, answers)
		if final.MatchString(answers) {
			t.Errorf("a %s reported the sandbox as gone", name)
		}
	}
}
