package hosts_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// BenchmarkFailover measures the time from the failure of the leader to the next successful create on a standby.
func BenchmarkFailover(b *testing.B) {
	c := threeServers(b, harness.Shape{Nodes: 1})
	for _, fault := range []struct {
		name         string
		cause, clear func(*harness.Machine)
	}{
		{"killed", func(m *harness.Machine) { m.Signal(syscall.SIGKILL) }, func(m *harness.Machine) { m.Again() }},
		{"frozen", (*harness.Machine).Stop, (*harness.Machine).Cont},
		// A host without power does not even reset its connections.
		{"off", func(m *harness.Machine) { c.Lab.Isolate(m); m.Kill() }, func(m *harness.Machine) { c.Lab.Rejoin(m); m.Again() }},
	} {
		var took []time.Duration
		for range 7 {
			old := c.Leader()
			<-time.After(3 * time.Second) // the last failover's work must not count
			api, began := c.Others(old)[0].Client(), time.Now()
			fault.cause(old)
			box := persist(b, func(ctx context.Context) (client.Sandbox, error) {
				return api.CreateSandbox(ctx, client.CreateSandboxRequest{})
			})
			took = append(took, time.Since(began))
			if err := api.KillSandbox(b.Context(), box.ID); err != nil {
				b.Error(err)
			}
			fault.clear(old)
		}
		b.Logf("%s: %v", fault.name, took)
		b.ReportMetric(median(took).Seconds(), fault.name+"-p50-s")
		b.ReportMetric(slices.Max(took).Seconds(), fault.name+"-max-s")
	}
}

func median(all []time.Duration) time.Duration { return slices.Sorted(slices.Values(all))[len(all)/2] }

// BenchmarkCreateWithServers creates a sandbox from the pool of a joined node in turn: with one server, on the leader of three, and on a
// standby. It also sets timeouts. They take the same path through the servers, but the node's share of their time varies much less.
func BenchmarkCreateWithServers(b *testing.B) {
	shape := harness.Shape{AllInOne: true, Nodes: 1}
	one, three := harness.NewCluster(b, shape), threeServers(b, shape)
	leader := three.Leader()
	apis := []*client.Client{one.Client(), leader.Client(), three.Others(leader)[0].Client()}
	request := client.CreateSandboxRequest{Metadata: map[string]string{"cloister.dev/node-selector": "cloister.dev/hostname=node1"}}
	creates, updates, random := make([][]time.Duration, len(apis)), make([][]time.Duration, len(apis)), rand.New(rand.NewPCG(1, 1))
	// A random delay and order keep the samples out of step with the servers' timers.
	timeAfter := func(delay time.Duration, call func() error) time.Duration {
		<-time.After(delay + time.Duration(random.Int64N(int64(delay/3))))
		began := time.Now()
		if err := call(); err != nil {
			b.Fatal(err)
		}
		return time.Since(began)
	}
	for range 81 {
		for _, i := range random.Perm(len(apis)) {
			var box client.Sandbox
			creates[i] = append(creates[i], timeAfter(400*time.Millisecond, func() (err error) { // the pool is full again by then
				box, err = apis[i].CreateSandbox(b.Context(), request)
				return err
			}))
			for range 3 { // before the refill starts
				updates[i] = append(updates[i], timeAfter(30*time.Millisecond, func() error {
					_, err := apis[i].SetSandboxTimeout(b.Context(), box.ID, client.SetTimeoutRequest{TimeoutSeconds: 600})
					return err
				}))
			}
			if err := apis[i].KillSandbox(b.Context(), box.ID); err != nil {
				b.Fatal(err)
			}
		}
	}
	for i, name := range []string{"one", "leader", "standby"} {
		b.ReportMetric(median(creates[i]).Seconds()*1000, name+"-p50-ms")
		b.ReportMetric(median(updates[i]).Seconds()*1000, name+"-timeout-p50-ms")
	}
}
