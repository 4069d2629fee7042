package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/node/reconcile"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// executeLate executes an action that the loop planned before the latest requests.
func (n *node) executeLate(act reconcile.Action) {
	synctest.Wait()
	n.execute(n.m.t.Context(), act, make(chan struct{}, 1))
	synctest.Wait()
}

func TestPlannedExpirySparesPausedSandbox(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(time.Second) })
		m.check(n.pauseIt(id, agentv1.CheckpointKind_CHECKPOINT_KIND_MEMORY))
		advanceClock(2 * time.Second)
		n.executeLate(reconcile.Action{Kind: reconcile.ActionExpire, ID: id})
		if got := n.state(id); got != "paused" {
			m.t.Errorf("the sandbox is %s, want paused", got)
		}
	})
}

func TestPlannedDeletionSparesImageInUse(t *testing.T) {
	bubble(t, func(m *testHost) {
		n, digest := m.boot(), digestOf("two")
		n.build("t2", "two")
		synctest.Wait()
		n.create(func(r *agentv1.CreateRequest) { r.TemplateId, r.ImageDigest = "t2", digest })
		_, err := n.RemoveTemplate(m.t.Context(), &agentv1.RemoveTemplateRequest{TemplateId: "t2", ImageDigest: digest})
		m.check(err)
		n.executeLate(reconcile.Action{Kind: reconcile.ActionFreeImage, Image: digest})
		if _, err := m.images.Path(digest); err != nil {
			m.t.Errorf("the image of a running sandbox: %v", err)
		}
	})
}
