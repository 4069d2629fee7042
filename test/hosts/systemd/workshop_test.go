package systemd_test

import (
	"encoding/json"
	"regexp"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestWorkshopAfterPowerLoss returns one seat to its recovery point, and gives another, which has none yet, a new sandbox.
func TestWorkshopAfterPowerLoss(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "classroom")
	h.Write("/root/.env", light(lab, asVariable)+"ONE_CLICK_RUN_QUICKCHECK=0\nCUBE_SANDBOX_NODE_IP="+h.Addr.String()+"\n")
	h.ok("cloister up --env-file .env --detach")
	link := regexp.MustCompile(`#(\w+):(\w+)`).FindStringSubmatch(h.ok("cloister workshop create class --seats 2 --until 1h"))
	join := func(token string) (seat client.WorkshopSeat) {
		t.Helper()
		out := h.ok(`curl --silent --fail-with-body --json '{"token":"` + token + `"}' http://127.0.0.1:3000/v1/workshops/` + link[1] + "/join")
		if err := json.Unmarshal([]byte(out), &seat); err != nil || seat.State != "running" {
			t.Fatalf("join: %s: %v", out, err)
		}
		return seat
	}
	saved, unsaved := join(link[2]), join(link[2])
	h.ok("cloister sandbox exec " + saved.Machine + " 'echo homework > ~/file' && cloister sandbox pause " + saved.Machine)
	join(saved.Token)

	h.Reboot()
	h.await("cloister sandbox ls", `host_failure`)
	if got := join(saved.Token).Machine; got != saved.Machine {
		t.Errorf("the seat has sandbox %s, want %s", got, saved.Machine)
	}
	h.ok("cloister sandbox exec " + join(unsaved.Token).Machine + " true")
	h.ok("cloister sandbox restart "+saved.Machine+" && cloister sandbox exec "+saved.Machine+" 'cat ~/file'", "homework")
}
