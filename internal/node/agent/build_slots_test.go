package agent

import (
	"testing"
	"time"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func TestPullsAndWaitingBuildsTakeNoBuildSlot(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.MaxBuilds = 2
		s, n := newEchoBuild(m)
		finish := make(chan struct{})
		s.do = func(buildCommand) result { return result{wait: finish} }
		ids := []string{"first", "twin", "forced", "pull"}
		for _, id := range ids {
			req := withSteps(id)
			if req.Steps, req.Force = req.GetSteps()[:2], id == "forced"; id == "pull" {
				req.Steps = nil
			}
			n.startTestBuild(req)
			advanceClock(time.Second)
		}
		if pull := n.getBuild("pull", 0, 0); len(m.guests()) != 2 || pull.GetState() != agentv1.BuildState_BUILD_STATE_READY {
			m.t.Errorf("%d builds run, want 2; the pull: %v", len(m.guests()), messages(pull))
		}
		close(finish)
		for _, id := range ids {
			n.await(id)
		}
	})
}
