package guestnet

import (
	"context"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// BenchmarkAcquire measures a network from the pool and one that is created on demand.
func BenchmarkAcquire(b *testing.B) {
	for _, tc := range []struct {
		name     string
		pooled   bool
		internet bool
	}{{"pooled", true, true}, {"pooled/closed", true, false}, {"cold", false, true}} {
		b.Run(tc.name, func(b *testing.B) {
			l := newLab(b)
			m := l.manager()
			ctx := context.Background()
			must(b, m.Sweep(ctx))
			var i int
			for b.Loop() {
				if tc.pooled {
					b.StopTimer()
					m.cfg.PoolSize = 1
					m.fill(ctx)
					b.StartTimer()
				}
				id := types.SandboxID("bench" + strconv.Itoa(i))
				i++
				a, err := m.Acquire(ctx, id, Policy{AllowInternet: tc.internet})
				if err != nil {
					b.Fatal(err)
				}
				b.StopTimer()
				must(b, m.Release(ctx, a.SandboxID))
				m.reap()
				b.StartTimer()
			}
		})
	}
}

// BenchmarkRelease measures releasing a network, and BenchmarkPolicy a policy change.
func BenchmarkRelease(b *testing.B) {
	l := newLab(b)
	m := l.manager()
	ctx := context.Background()
	for b.Loop() {
		b.StopTimer()
		l.acquire(m, "bench", true)
		b.StartTimer()
		must(b, m.Release(ctx, "bench"))
		b.StopTimer()
		m.reap()
		b.StartTimer()
	}
}

func BenchmarkPolicy(b *testing.B) {
	l := newLab(b)
	m := l.manager()
	ctx := context.Background()
	a := l.acquire(m, "bench", true)
	for i := 0; b.Loop(); i++ {
		must(b, m.SetPolicy(ctx, a.SandboxID, Policy{AllowInternet: i%2 == 0}))
	}
}

// BenchmarkJoin measures joining and leaving a network with 1,000 other members.
func BenchmarkJoin(b *testing.B) {
	l := newLab(b)
	m := l.overlay()
	others, a := make(map[netip.Addr]string), netip.MustParseAddr("10.176.8.0")
	for range 1000 {
		a = a.Next()
		others[a] = ":x"
	}
	must(b, m.SetRemoteMembers(others))
	l.acquire(m, "bench", true)
	in := Policy{AllowInternet: true, Member: types.NetworkMember{Network: "x", Address: netip.MustParseAddr("10.176.1.2")}}
	for b.Loop() {
		must(b, m.SetPolicy(b.Context(), "bench", in))
		must(b, m.SetPolicy(b.Context(), "bench", Policy{AllowInternet: true}))
	}
}

// BenchmarkOutboundUnused measures a sandbox without rules, in turn with and without the table's chains for outbound rules. It reports the
// median ratio of each pair: for creating a network, for opening a connection, and for the throughput of an upload.
func BenchmarkOutboundUnused(b *testing.B) {
	l := newLab(b)
	m := l.manager()
	a, web := l.acquire(m, "bench", true), l.serveIn(l.outside, outsideAddr+":0")
	var sink net.Listener
	l.in(l.outside, func() (err error) { sink, err = net.Listen("tcp4", outsideAddr+":0"); return err })
	defer func() { _ = sink.Close() }()
	go func() {
		for c, err := sink.Accept(); err == nil; c, err = sink.Accept() {
			_, _ = io.Copy(io.Discard, c)
			_ = c.Close()
		}
	}()
	// seconds returns the median duration of n calls.
	seconds := func(n int, op func() error) float64 {
		took := make([]float64, n)
		for i := range took {
			start := time.Now()
			if err := op(); err != nil {
				b.Error(err)
			}
			took[i] = time.Since(start).Seconds()
		}
		return median(took)
	}
	measure := func(chains bool) (create, open, rate float64) {
		m.fw.rules.egress = chains
		must(b, m.fw.write())
		create = seconds(3, func() error { l.acquire(m, "new", true); return m.Release(b.Context(), "new") })
		must(b, l.enter(a, func() error {
			open = seconds(15, func() error { _, err := dial(web, successTimeout); return err })
			c, err := net.Dial("tcp4", sink.Addr().String())
			if err != nil {
				return err
			}
			chunk := make([]byte, 4<<20)
			rate = 1 / seconds(5, func() error { _, err := c.Write(chunk); return err })
			return c.Close()
		}))
		return create, open, rate
	}
	var creates, opens, rates []float64
	for end, i := time.Now().Add(10*time.Second), 0; time.Now().Before(end); i++ {
		var create, open, rate [2]float64
		for _, side := range []int{i % 2, 1 - i%2} {
			create[side], open[side], rate[side] = measure(side == 1)
		}
		creates, opens, rates = append(creates, create[1]/create[0]), append(opens, open[1]/open[0]), append(rates, rate[1]/rate[0])
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(creates), "create-ratio")
	b.ReportMetric(median(opens), "open-ratio")
	b.ReportMetric(median(rates), "throughput-ratio")
}

func median(samples []float64) float64 {
	slices.Sort(samples)
	return samples[len(samples)/2]
}
