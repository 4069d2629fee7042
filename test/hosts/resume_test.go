package hosts_test

import (
	"context"
	"os"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestResumeWaitsForStart runs `resume` while a daemon builds its first template.
func TestResumeWaitsForStart(t *testing.T) {
	m := harness.NewLab(t).Machine("host")
	m.Started = func(int) {
		harness.Eventually(t, func(context.Context) error {
			_, err := os.Stat(datadir.StoreDir(m.DataDir()))
			return err
		})
		out, code := try(t, m, "resume")
		hasAll(t, out, code, 0, "already running")
		if st, err := m.Client().GetStatus(t.Context()); err != nil || !st.Ready {
			t.Errorf("after resume: ready is %t, %v", st.Ready, err)
		}
	}
	m.Start("up", "--base-sources", "dir:"+harness.TinyTree(t))
}
