package agent

import (
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func TestGuard(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		guard := func(generation int64, on bool) error {
			_, err := n.Guard(t.Context(), &agentv1.GuardRequest{Id: string(id), Generation: generation, Guarded: on})
			return err
		}
		in, _ := n.get(id)
		if err := guard(in.record().Generation, true); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("guard a running sandbox: %v", err)
		}
		_, err := n.save(id, "snap", kindMemory)
		m.check(err)
		m.check(n.pauseIt(id, kindMemory))
		gen := in.record().Generation
		if err := guard(gen-1, true); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("guard with a stale generation: %v", err)
		}
		m.check(guard(gen, true))
		n.down()
		n = m.boot()
		if _, err := n.resumeIt(id); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "only the server can resume it") {
			t.Errorf("resumed without a permit: %v", err)
		}
		if err := n.rewind(id, "snap"); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("rolled back without a permit: %v", err)
		}
		_, err = n.resumeIt(id, func(r *agentv1.ResumeRequest) { r.Permitted = true })
		m.check(err)
		m.check(n.pauseIt(id, kindMemory))
		_, err = n.resumeIt(id) // the guard applied only to the previous pause
		m.check(err)
	})
}
