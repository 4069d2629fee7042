package cpusched

import (
	"fmt"
	"strconv"
	"testing"
	"time"
)

// BenchmarkLargeHost simulates 96 CPUs and 3,000 guests of ten projects. It reports, per simulated second, the scheduler's time without
// the system calls, and how many counters it reads and how many weights it writes. BenchmarkWeights in package cgroup has their costs.
func BenchmarkLargeHost(b *testing.B) {
	for _, busy := range []int{300, 3000} {
		b.Run(fmt.Sprint("busy=", busy), func(b *testing.B) {
			h := newSimHost(96)
			for project := range 10 {
				h.add(strconv.Itoa(project), busy/10, forever)
				h.add(strconv.Itoa(project), 300-busy/10, 0)
			}
			now, own := time.Now(), time.Duration(0)
			h.becameContended(now)
			h.now = now
			second := func() {
				for at := time.Duration(0); at < time.Second; at += simStep {
					h.divideCPUs()
					if now = now.Add(simStep); at%tick == 0 {
						began := time.Now()
						if h.step(now); at%CheckInterval == 0 {
							h.staysContended(now)
						}
						own += time.Since(began)
					}
				}
			}
			for range settleTime / time.Second {
				second()
			}
			h.reads, h.writes, own = 0, 0, 0
			for b.Loop() {
				second()
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(own.Seconds()*1000/float64(b.N), "ms/s")
			b.ReportMetric(float64(h.reads)/float64(b.N), "reads/s")
			b.ReportMetric(float64(h.writes)/float64(b.N), "writes/s")
			b.ReportMetric(float64(h.concurrency()), "running")
		})
	}
}
