package hosts_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestRolloutSurvivesPowerLoss kills all processes of a host once its binary is replaced. The next start must end the job.
func TestRolloutSurvivesPowerLoss(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	host, dir := c.Server, t.TempDir()
	installed, first := host.Detach(), versionOn(t, host)
	broken, _ := harness.Variant(t, dir, "b", harness.NodeCrashes())
	good, next := harness.Variant(t, dir, "c")
	for _, tt := range []struct{ binary, version, failure string }{{broken, first, "rolled back to " + first}, {good, next, ""}} {
		before, err := os.Stat(installed)
		if err != nil {
			t.Fatal(err)
		}
		var command sync.WaitGroup
		command.Go(func() { upgradeOn(t, host, "--to", tt.binary) })
		c.Wait("the new binary", func(context.Context) bool {
			now, err := os.Stat(installed)
			return err == nil && !os.SameFile(before, now)
		})
		host.Kill()
		command.Wait()
		_ = os.Remove(filepath.Join(host.DataDir(), upgrade.Dir, "pending.json")) // the next command would report this job's result

		host.CLI(t.Context(), "resume")
		result, err := upgrade.Await(t.Context(), host.DataDir())
		if err != nil || result.ID == "" || !strings.HasPrefix(result.Error, tt.failure) || (result.Error == "") != (tt.failure == "") {
			t.Fatalf("result %+v, %v; want the error %q", result, err, tt.failure)
		}
		wantVersion(t, tt.version, host)
	}
}
