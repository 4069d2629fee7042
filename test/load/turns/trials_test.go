package turns

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// BenchmarkCreateAndKill compares the durations of a create, and of the kill after a command, with those in a release.
func BenchmarkCreateAndKill(b *testing.B) {
	if *base == "" {
		*base = harness.Release(b, harness.LastRelease())
	}
	runners := []*runner{newRunner(b, "released", *base), newRunner(b, "now", harness.Binary(b))}
	for b.Loop() {
		var creates, kills, both [2][]float64
		for n := range 2 * 20 * *samples {
			which := (n + 1) / 2 % 2 // each goes first in turn
			create, kill := runners[which].trial(b)
			creates[which], kills[which], both[which] = append(creates[which], create), append(kills[which], kill), append(both[which], create+kill)
		}
		for name, took := range map[string][2][]float64{"create": creates, "kill": kills, "both": both} {
			b.ReportMetric(median(took[1]), name+"-ms")
			b.ReportMetric(median(took[1])/median(took[0]), name+"-now/released")
		}
	}
	b.ReportMetric(0, "ns/op") // meaningless here
}

// trial returns the milliseconds of a create and a kill.
func (r *runner) trial(b *testing.B) (create, kill float64) {
	b.Helper()
	conn, began := r.config.Conn, time.Now()
	s, err := conn.API.CreateSandbox(b.Context(), client.CreateSandboxRequest{})
	if create = time.Since(began).Seconds() * 1000; err != nil {
		b.Fatal(err)
	}
	g, err := conn.Open(b.Context(), s, "")
	if err == nil {
		err = g.Command(b.Context(), "true")
	}
	if err != nil {
		b.Fatal(err)
	}
	<-time.After(150 * time.Millisecond) // the warm pool refills
	began = time.Now()
	if err := conn.API.KillSandbox(b.Context(), s.ID); err != nil {
		b.Fatal(err)
	}
	kill = time.Since(began).Seconds() * 1000
	<-time.After(50 * time.Millisecond) // the node reports the kill
	return create, kill
}
