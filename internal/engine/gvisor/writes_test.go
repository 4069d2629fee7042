package gvisor

import (
	"fmt"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
)

// TestBlockedWritesSurviveSaves matters for programs that ignore the count of a blocking write, such as `python3 -u`.
func TestBlockedWritesSurviveSaves(t *testing.T) {
	const all = "write:all writev:all sendto:all sendmsg:all"
	l := newPageLab(t, newTestEnv(t))
	g := l.start(l.spec(t, "serve", fmt.Sprintf(":%d", guestPort)))
	g.want("block-writes", "<nil>")
	g.save(t, g.e, g.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles})
	fork, interrupted := g.clone(g.snapshot()), g.clone(g.snapshot())
	moved, _ := fork.move("", nil)
	g.want("finish-writes", all)
	moved.want("finish-writes", all)
	interrupted.want("finish-writes interrupt", "write:part writev:part sendto:part sendmsg:part")
}
