package hosts_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestStoppingStandbyFailsNoWaitingCreate stops a standby while a create that it has forwarded waits at the leader.
func TestStoppingStandbyFailsNoWaitingCreate(t *testing.T) {
	c := threeServers(t, harness.Shape{ServersInMemory: true, Flags: []string{"--shutdown-grace", "5s"}})
	leader := c.Leader(c.Servers...)
	standby := c.Others(leader)[0]
	standby.Detach()
	c.Leader(c.Servers...)
	mustRun(t, leader, "project", "quota", "default", "--sandboxes", "1")
	pinnedSandbox(t, c, "default", leader)
	key, err := leader.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "sdk", Role: "sandboxes"})
	if err != nil {
		t.Fatal(err)
	}
	var calls sync.WaitGroup
	t.Cleanup(calls.Wait)
	calls.Go(func() {
		out, _ := standby.Run(t.Context(), "curl", "-sSi", "--noproxy", "*", "-H", "X-API-Key: "+key.Secret, "--json",
			`{"templateID": "base", "metadata": {"cloister.dev/create-wait": "10m"}}`, "http://127.0.0.1:3000/sandboxes")
		if !strings.Contains(out, "HTTP/1.1 503") || !strings.Contains(out, "Should-Retry: true") {
			t.Errorf("the SDK would not repeat its create after a stop: %s", out)
		}
	})
	awaitWaiting(t, leader, 1)
	mustRun(t, standby, "down")
	calls.Wait()
	mustRun(t, standby, "resume")
	c.Leader(c.Servers...)

	created := waitingCreates(t, standby)
	calls.Go(func() {
		if out, code := standby.CLI(t.Context(), "down", "--wait-commands", "5m"); code != 0 {
			t.Errorf("down: exit code %d: %s", code, out)
		}
	})
	harness.Eventually(t, func(context.Context) error {
		if len(standby.LogLines("waiting for open commands", 1)) == 0 {
			return errors.New("the standby does not wait for its clients")
		}
		return nil
	})
	created()
	calls.Wait()
}
