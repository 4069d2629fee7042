package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	// replaceEvery is the number of rounds per replacement.
	replaceEvery = 4
	// rejoinIn limits the join of a replaced server.
	rejoinIn = 2 * time.Minute
)

// withReplacement adds a replacement that lasts until the end of the round, because the join needs a quorum. It drops the faults of that
// host that would overlap with it.
func withReplacement(faults []Fault, rng *rand.Rand, s Setup) []Fault {
	next := Fault{For: between(rng, time.Second, 10*time.Second), Kind: Replace, Target: s.machineOf(rng, "server")}
	next.At = ActiveTime - next.For
	return inOrder(append(slices.DeleteFunc(faults, func(f Fault) bool {
		return !f.Kind.planned() && (f.Target == next.Target || f.Peer == next.Target) && f.At+f.For >= next.At
	}), next))
}

// replace kills a server's daemon and deletes its replica. At the end of the fault, the host joins as a new server and retains its node.
func (r *Run) replace(ctx context.Context, s step, m *harness.Machine) error {
	if s.begin {
		m.Signal(syscall.SIGKILL)
		r.servers.mu.Lock()
		defer r.servers.mu.Unlock()
		delete(r.servers.terms, m.Name)
		return os.RemoveAll(filepath.Join(m.DataDir(), "server"))
	}
	r.calls.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, rejoinIn)
		defer cancel()
		for err := r.rejoin(ctx, m); err != nil; err = r.rejoin(ctx, m) {
			if r.note(event{What: "rejoin", Fault: &s.fault, Err: err.Error()}); !pause(ctx, time.Second) {
				r.tb.Errorf("%s did not join again: %v", m.Name, err)
				return
			}
		}
		m.Again()
	})
	return nil
}

func (r *Run) rejoin(ctx context.Context, m *harness.Machine) error {
	other := r.cluster.Others(m)[0]
	var token client.CreatedJoinToken
	if out, code := other.CLI(ctx, "token", "create", "--role", "server", "--replace", "-o", "json"); json.Unmarshal([]byte(out), &token) != nil || code != 0 {
		return fmt.Errorf("token create: exit code %d, %s", code, out)
	}
	through := net.JoinHostPort(other.Addr.String(), "3003")
	if out, code := m.CLI(ctx, "join", through, "--role", "server", "--token", token.Text, "--node-name", m.Name, "--no-start"); code != 0 {
		return fmt.Errorf("join: exit code %d, %s", code, out)
	}
	return nil
}
