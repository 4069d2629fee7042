package egress

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

type benchCase struct {
	name  string
	rules *types.EgressRules
}

func benchCases() []benchCase {
	names := []string{"a.test"}
	for i := range 10_000 - 1 {
		names = append(names, fmt.Sprintf("*.host%d.test", i))
	}
	return []benchCase{
		{"none", nil},
		{"addresses=10", only(append(manyAddresses(9), webAddr)...)},
		{"addresses=10000", only(append(manyAddresses(9_999), webAddr)...)},
		{"names=10", only(names[:10]...)},
		{"names=10000", only(names...)},
	}
}

// inTurn measures each case once per iteration, so that all see the same load, and reports the median of each.
func inTurn(b *testing.B, unit string, measure func(g *guest, c benchCase) float64) {
	b.Helper()
	l, cases := newLab(b), benchCases()
	l.ttl.Store(60)
	guests, samples := make([]*guest, len(cases)), make([][]float64, len(cases))
	for i, c := range cases {
		guests[i] = l.guest(c.rules)
	}
	for b.Loop() {
		for i, c := range cases {
			samples[i] = append(samples[i], measure(guests[i], c))
		}
	}
	for i, c := range cases {
		slices.Sort(samples[i])
		b.ReportMetric(samples[i][len(samples[i])/2], c.name+"-"+unit)
	}
}

// BenchmarkOpen measures a connection and its TLS handshake.
func BenchmarkOpen(b *testing.B) {
	inTurn(b, "µs", func(g *guest, _ benchCase) float64 {
		var took time.Duration
		must(b, inNamespace(g.ns, func() error {
			start := time.Now()
			c, err := tls.Dial("tcp4", webAddr+":443", &tls.Config{ServerName: "a.test", RootCAs: g.lab.roots})
			if took = time.Since(start); err != nil {
				return err
			}
			return c.Close()
		}))
		return float64(took.Microseconds())
	})
}

// BenchmarkDownload measures one HTTPS download.
func BenchmarkDownload(b *testing.B) {
	const size = 64 << 20
	inTurn(b, "MB/s", func(g *guest, _ benchCase) float64 {
		c, err := g.open(webAddr, "443", "a.test")
		must(b, err)
		defer func(c net.Conn) { _ = c.Close() }(c)
		start := time.Now()
		_, _ = fmt.Fprintf(c, "GET /bytes?%d HTTP/1.1\r\nHost: a.test\r\n\r\n", size)
		_, err = io.CopyN(io.Discard, c, size)
		must(b, err)
		return size / 1e6 / time.Since(start).Seconds()
	})
}

// BenchmarkUpdate measures a change from no internet access to the rules, until the filter and the firewall enforce them.
func BenchmarkUpdate(b *testing.B) {
	inTurn(b, "µs", func(g *guest, c benchCase) float64 {
		g.setRules(only())
		start := time.Now()
		g.setRules(c.rules)
		return float64(time.Since(start).Microseconds())
	})
}

// BenchmarkRequest measures an HTTPS request on an open connection, without rules and with an injected header.
func BenchmarkRequest(b *testing.B) {
	l := newLab(b)
	direct, err := l.guest(nil).open(webAddr, "443", "a.test")
	must(b, err)
	g := l.guest(nil)
	g.inject(only("a.test"), keys("a.test", "1"))
	conns, samples := map[string]net.Conn{"none": direct, "decrypted": g.https("a.test")}, make(map[string][]time.Duration)
	for b.Loop() {
		for name, c := range conns {
			start := time.Now()
			_, err := get(c, "a.test", "/")
			samples[name] = append(samples[name], time.Since(start))
			must(b, err)
		}
	}
	for name, all := range samples {
		slices.Sort(all)
		b.ReportMetric(float64(all[len(all)/2].Microseconds()), name+"-µs")
	}
}
