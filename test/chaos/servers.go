package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/rpc/leader"
	"github.com/cloister-dev/cloister/test/harness"
)

// servers has the state of the checks that apply only to several servers. The watch and the checks after a round never run concurrently.
type servers struct {
	// url is a load balancer in front of all servers. api uses it.
	url string
	api *client.Client
	// term is the leader's at the last check.
	term string
	// objects are the records that the current round changes.
	objects    []*object
	contention *contention

	mu sync.Mutex
	// terms has the highest term that each host has stored.
	terms map[string]types.Term
}

func newServers(c *harness.Cluster) *servers {
	url := c.Balancer()
	return &servers{url: url, api: client.New(url, c.AdminKey()), terms: map[string]types.Term{}}
}

// checkTerms returns a violation for each host whose stored term has fallen.
func (s *servers) checkTerms(hosts []*harness.Machine) (out []Violation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range hosts {
		for _, path := range []string{filepath.Join(m.DataDir(), "server", "term.json"), join.TermPath(m.DataDir())} {
			var state leader.State
			text, err := os.ReadFile(path) //nolint:gosec // a file of the test's own host
			if err != nil || json.Unmarshal(text, &state) != nil {
				continue // a host has one of the two files
			}
			if state.Term.Compare(s.terms[m.Name]) < 0 {
				out = append(out, Violation{Rule: "term", Machine: m.Name, Text: fmt.Sprintf("the term fell from %s to %s", s.terms[m.Name], state.Term)})
			}
			s.terms[m.Name] = state.Term
		}
	}
	return out
}

// stepDown asks the leader to hand over to the fault's target. Errors are only recorded, because that server may be unavailable.
func (r *Run) stepDown(ctx context.Context, f Fault) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_, err := r.user.api.StepDown(ctx, client.StepDownRequest{To: f.Target})
	r.note(event{What: "step-down", Err: text(err)})
}

// checkServers checks that all servers are ready voters, and that they have lost no audit record or event.
func (r *Run) checkServers(ctx context.Context) []Violation {
	if r.servers == nil {
		return nil
	}
	all, err := r.user.api.ListServers(ctx)
	if err != nil || len(all.Servers) != len(r.cluster.Servers) || slices.ContainsFunc(all.Servers, func(s client.Server) bool { return s.State != "ready" || s.Role == "learner" }) {
		return []Violation{{Rule: "stuck", Text: fmt.Sprintf("the servers are %+v: %v", all, err)}}
	}
	r.mu.Lock()
	if all.Term != r.servers.term {
		r.servers.term, r.serverSince = all.Term, time.Now()
	}
	created := slices.DeleteFunc(slices.Clone(r.events), func(e event) bool { return e.Round != r.round || e.What != string(Create) || e.Err != "" })
	r.mu.Unlock()
	if report, err := r.user.api.VerifyAudit(ctx); err != nil || report.Found > 0 {
		return []Violation{{Rule: "audit", Text: fmt.Sprintf("verify: %+v, %v", report, err)}}
	}
	var out []Violation
	log := r.cluster.Servers[0].AuditLog()
	for _, m := range r.cluster.Servers[1:] {
		if own := m.AuditLog(); !bytes.Equal(own, log) {
			out = append(out, Violation{Rule: "audit", Machine: m.Name, Text: fmt.Sprintf("its log of %d bytes differs from the first server's of %d", len(own), len(log))})
		}
	}
	for _, e := range created {
		if n := bytes.Count(log, []byte(`"made":"`+e.ID+`"`)); n != 1 {
			out = append(out, Violation{Rule: "audit", ID: e.ID, Text: fmt.Sprintf("an acknowledged create has %d audit records", n)})
		}
		events, err := r.user.api.ListEvents(ctx, client.ListEventsOptions{SandboxID: e.ID, Type: "started"})
		if err != nil || len(events) != 1 {
			out = append(out, Violation{Rule: "events", ID: e.ID, Text: fmt.Sprintf("an acknowledged create has %d events of the type started: %v", len(events), err)})
		}
	}
	return out
}

// checkHistories checks the API histories of the round that has just settled.
func (r *Run) checkHistories(ctx context.Context) {
	if r.servers == nil {
		return
	}
	for _, o := range r.servers.objects {
		o.call(ctx, 0, request{verb: get}) // what was acknowledged must still be there
	}
	for _, o := range append(r.servers.objects, r.contended(ctx)...) {
		if err := o.check(); err != nil {
			r.violated(Violation{Rule: "linearizable", Text: err.Error()})
		}
		r.mu.Lock()
		r.counts["history of "+o.kind] += len(o.history)
		r.mu.Unlock()
	}
	r.servers.objects, r.servers.contention = nil, nil
}
