package egress

import (
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// benchTime is how long each benchmark samples, whatever -benchtime says. It keeps the whole run short on a slow host.
const benchTime = 10 * time.Second

// The cases of the benchmarks, which index benchRules.
const (
	noRules = iota
	fewAddresses
	longAddresses
	fewNames
	longNames
	benchCases
)

// benchRules returns rules that allow a.test or its address. The short lists have 10 entries, and the long ones 10,000.
func benchRules() []*types.EgressRules {
	names, addresses := []string{"a.test"}, append([]string{webAddr}, manyAddresses(9_999)...)
	for i := range 9_999 {
		names = append(names, fmt.Sprintf("*.host%d.test", i))
	}
	return []*types.EgressRules{
		fewAddresses: only(addresses[:10]...), longAddresses: only(addresses...), fewNames: only(names[:10]...), longNames: only(names...),
	}
}

// benchGuests returns a guest for each case.
func benchGuests(b *testing.B) (guests []*guest) {
	b.Helper()
	l := newLab(b)
	l.ttl.Store(60)
	for _, rules := range benchRules() {
		guests = append(guests, l.guest(rules))
	}
	return guests
}

// rounds has one sample of each case per round.
type rounds [][]float64

// inTurn measures each of n cases once per round, in random order, so that the samples of a round see the same load.
func inTurn(b *testing.B, n int, measure func(c int) float64) (all rounds) {
	b.Helper()
	for end := time.Now().Add(benchTime); time.Now().Before(end); {
		round := make([]float64, n)
		for _, c := range rand.Perm(n) {
			round[c] = measure(c)
		}
		all = append(all, round)
	}
	b.ReportMetric(0, "ns/op")
	return all
}

// report reports the median over all rounds of a value that it computes within each.
func (all rounds) report(b *testing.B, unit string, value func(round []float64) float64) {
	b.Helper()
	var values []float64
	for _, round := range all {
		values = append(values, value(round))
	}
	slices.Sort(values)
	b.ReportMetric(values[len(values)/2], unit)
}

func sample(c int) func([]float64) float64 { return func(r []float64) float64 { return r[c] } }

func extra(c, base int) func([]float64) float64 {
	return func(r []float64) float64 { return r[c] - r[base] }
}

func ratio(c, base int) func([]float64) float64 {
	return func(r []float64) float64 { return r[c] / r[base] }
}

func millisecondsSince(start time.Time) float64 { return time.Since(start).Seconds() * 1e3 }

// BenchmarkOutboundOpen measures a connection and its TLS handshake.
func BenchmarkOutboundOpen(b *testing.B) {
	guests := benchGuests(b)
	all := inTurn(b, benchCases, func(c int) (took float64) {
		must(b, inNamespace(guests[c].ns, func() error {
			start := time.Now()
			conn, err := tls.Dial("tcp4", webAddr+":443", &tls.Config{ServerName: "a.test", RootCAs: guests[c].lab.roots})
			if took = millisecondsSince(start); err != nil {
				return err
			}
			// Wait for the server's close, so that the next sample does not include the end of this connection.
			if err = conn.CloseWrite(); err == nil {
				_, err = io.Copy(io.Discard, conn.NetConn())
			}
			_ = conn.Close()
			return err
		}))
		return took
	})
	all.report(b, "none-ms", sample(noRules))
	all.report(b, "address-extra-ms", extra(fewAddresses, noRules))
	all.report(b, "name-extra-ms", extra(fewNames, noRules))
	all.report(b, "10000-addresses-ratio", ratio(longAddresses, fewAddresses))
	all.report(b, "10000-names-ratio", ratio(longNames, fewNames))
}

// BenchmarkOutboundDownload measures the throughput of one HTTPS download.
func BenchmarkOutboundDownload(b *testing.B) {
	const size = 32 << 20
	guests := benchGuests(b)
	all := inTurn(b, benchCases, func(c int) float64 {
		conn, err := guests[c].open(webAddr, "443", "a.test")
		must(b, err)
		defer func() { _ = conn.Close() }()
		start := time.Now()
		_, _ = fmt.Fprintf(conn, "GET /bytes?%d HTTP/1.1\r\nHost: a.test\r\n\r\n", size)
		_, err = io.CopyN(io.Discard, conn, size)
		must(b, err)
		return size / 1e3 / millisecondsSince(start)
	})
	all.report(b, "none-MB/s", sample(noRules))
	all.report(b, "address-ratio", ratio(fewAddresses, noRules))
	all.report(b, "name-ratio", ratio(fewNames, noRules))
	all.report(b, "10000-addresses-ratio", ratio(longAddresses, fewAddresses))
	all.report(b, "10000-names-ratio", ratio(longNames, fewNames))
}

// BenchmarkOutboundRequest measures an HTTPS request on an open connection, without rules and with an injected header.
func BenchmarkOutboundRequest(b *testing.B) {
	l := newLab(b)
	direct, err := l.guest(nil).open(webAddr, "443", "a.test")
	must(b, err)
	g := l.guest(nil)
	g.inject(only("a.test"), keys("a.test", "1"))
	conns := []net.Conn{direct, g.https("a.test")}
	all := inTurn(b, len(conns), func(c int) float64 {
		start := time.Now()
		_, err := get(conns[c], "a.test", "/")
		must(b, err)
		return millisecondsSince(start)
	})
	all.report(b, "none-ms", sample(0))
	all.report(b, "decrypted-extra-ms", extra(1, 0))
}

// BenchmarkOutboundUpdate measures a change of the rules, until the filter and the firewall enforce it.
func BenchmarkOutboundUpdate(b *testing.B) {
	rules, g := benchRules(), newLab(b).guest(only())
	var scattered []string // the gaps between them are ranges
	for i := range 10_000 {
		scattered = append(scattered, fmt.Sprintf("198.18.%d.%d", i/64, i%64*4))
	}
	cases := []struct {
		name     string
		from, to *types.EgressRules
	}{
		{"10-addresses", only(), rules[fewAddresses]},
		{"10-names", only(), rules[fewNames]},
		{"1000-addresses", only(), only(scattered[:1000]...)},
		{"10000-addresses", only(), rules[longAddresses]},
		{"10000-denied", only(), &types.EgressRules{Deny: scattered}},
		{"10000-names", only(), rules[longNames]},
		{"1-of-10000", only(rules[longAddresses].Allow[1:]...), rules[longAddresses]},
	}
	all := inTurn(b, len(cases), func(c int) float64 {
		g.setRules(cases[c].from)
		time.Sleep(50 * time.Millisecond) //nolint:forbidigo // the kernel frees the previous sets in the background
		start := time.Now()
		g.setRules(cases[c].to)
		return millisecondsSince(start)
	})
	for i, c := range cases {
		all.report(b, c.name+"-ms", sample(i))
	}
}
