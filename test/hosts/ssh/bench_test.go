package ssh_test

import (
	"slices"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// BenchmarkSSH alternates each command with its baseline. A speed ratio above 1 means that the command is faster.
func BenchmarkSSH(b *testing.B) {
	w := newWorkstation(b, harness.Shape{AllInOne: true, Flags: []string{"--storage", "dir"}}).create(b, "")
	w.Server.SSH(harness.User{Name: "root", Password: "unused"})
	openSSH := "ssh -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -i " + w.Server.UserKey("root") + " root@127.0.0.1 true"
	w.run(b, "head -c 128M /dev/urandom >large; scp large $BOX:large")
	for _, c := range []struct{ name, prepare, command, baseline string }{
		{"login", ":", "ssh $BOX true", openSSH},
		{"first-login", "cloister sandbox exec -u root $ID 'rm -f /run/cloister-sshd-*'", "ssh $BOX true", openSSH},
		{"upload", "ssh $BOX rm -f copy", "scp large $BOX:copy", "cloister sandbox cp large $ID:copy"},
		{"download", "rm -f copy", "scp $BOX:large copy", "cloister sandbox cp $ID:large copy"},
	} {
		b.Run(c.name, func(b *testing.B) {
			measure := func(script string) float64 {
				w.run(b, c.prepare)
				start := time.Now()
				w.run(b, script)
				return time.Since(start).Seconds() * 1000
			}
			var ours, theirs []float64
			for b.Loop() {
				ours, theirs = append(ours, measure(c.command)), append(theirs, measure(c.baseline))
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(median(ours), "p50-ms")
			b.ReportMetric(median(theirs), "baseline-p50-ms")
			b.ReportMetric(median(theirs)/median(ours), "speed-ratio")
		})
	}
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
