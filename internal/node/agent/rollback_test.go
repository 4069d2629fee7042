package agent

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func TestRollback(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id, other := n.create(), n.create()
		m.put(id, "old", "old")
		_, err := n.save(id, "mine", kindMemory)
		m.check(err)
		_, err = n.save(other, "others", kindMemory)
		m.check(err)
		m.put(id, "new", "new")
		for checkpoint, code := range map[string]connect.Code{
			"others": connect.CodeInvalidArgument, "unknown": connect.CodeNotFound, "?": connect.CodeInvalidArgument,
		} {
			if err := n.rewind(id, checkpoint); codeOf(err) != code {
				t.Errorf("to %s: %v", checkpoint, err)
			}
		}
		end := n.end(id)
		conn, err := n.DialGuest(t.Context(), id, 80)
		m.check(err)
		m.check(n.rewind(id, "mine"))
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			t.Error("a connection stayed open")
		}
		if got := m.guestContents(id); got != "old/old" || n.state(id) != "running" || !n.end(id).Equal(end) {
			t.Errorf("it contains %s, is %s, expires at %v; expired at %v before", got, n.state(id), n.end(id), end)
		}
		n.verify()
		m.put(id, "newer", "newer")
		m.check(n.pauseIt(id, kindMemory))
		advanceClock(time.Hour)
		m.check(n.rewind(id, "mine"))
		if got := m.guestContents(id); got != "old/old" || n.state(id) != "running" {
			t.Errorf("guest contents: %s, state: %s", got, n.state(id))
		}
		synctest.Wait()
		if got := m.server.types(id); got != "created started snapshotted rolled_back paused rolled_back" {
			t.Errorf("reported: %q", got)
		}
		n.verify()
		if err := m.host.OOM(id); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := n.state(id); !strings.HasPrefix(got, "failed: out of memory") {
			t.Errorf("the exit of the restored guest was not detected: %s", got)
		}
	})
}

func TestRollbackFailures(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id, paused := n.create(func(r *agentv1.CreateRequest) { r.Timeout = nil }), n.create()
		for _, b := range []types.SandboxID{id, paused} {
			m.put(b, "old", "old")
			_, err := n.save(b, "of-"+string(b), kindMemory)
			m.check(err)
			m.put(b, "new", "new")
		}
		m.check(n.pauseIt(paused, kindMemory))
		fail := func(engine.Spec) (*engine.Exit, error) { return nil, errTest }
		m.host.OnStart(fail)
		if err := n.rewind(paused, "of-"+string(paused)); err == nil {
			t.Error("rollback succeeded although the guest cannot start")
		}
		if got := n.state(paused); got != "paused" {
			t.Errorf("state of the paused sandbox: %s", got)
		}
		if err := n.rewind(id, "of-"+string(id)); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("rollback: %v", err)
		}
		if got := n.state(id); got != "resuming" {
			t.Errorf("state: %s", got)
		}
		advanceClock(time.Second)
		m.host.OnStart(nil)
		advanceClock(time.Minute)
		if got := m.guestContents(id); got != "old/old" || n.state(id) != "running" {
			t.Errorf("guest contents: %s, state: %s", got, n.state(id))
		}
		n.verify()
		m.host.OnStart(fail)
		if err := n.rewind(id, "of-"+string(id)); err == nil {
			t.Error("rollback succeeded although the guest cannot start")
		}
		advanceClock(10 * time.Minute)
		if got := n.state(id); got != "paused: it was interrupted; its resume failed: the resume was aborted" {
			t.Errorf("after its deadline: %s", got)
		}
		if got := m.server.types(id); got != "created started snapshotted rolled_back paused" {
			t.Errorf("reported: %q", got)
		}
		n.verify()
		m.host.OnStart(nil)
		for b, want := range map[types.SandboxID]string{id: "old/old", paused: "new/new"} {
			_, err := n.resumeIt(b)
			m.check(err)
			if got := m.guestContents(b); got != want {
				t.Errorf("guest contents: %s, want %s", got, want)
			}
		}
		n.verify()
	})
}
