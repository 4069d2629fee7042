package filter

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/egress/egresslog"
)

// serveOnLoopback runs a filter until the test ends.
func serveOnLoopback(t *testing.T, budget int64) (*Filter, Sockets) {
	t.Helper()
	var s Sockets
	var lc net.ListenConfig
	logs, err := egresslog.Open(t.TempDir())
	f, nextErr := New(logs, slog.New(slog.DiscardHandler), budget)
	for _, l := range []*net.Listener{&s.HTTP, &s.TLS, &s.DNSStreams} {
		err = errors.Join(err, nextErr)
		*l, nextErr = lc.Listen(t.Context(), "tcp4", "127.0.0.1:0")
	}
	if err = errors.Join(err, nextErr); err == nil {
		s.DNSPackets, err = lc.ListenPacket(t.Context(), "udp4", "127.0.0.1:0")
	}
	if err != nil {
		t.Fatal(err)
	}
	var served sync.WaitGroup
	served.Go(func() { _ = f.Serve(t.Context(), s) })
	t.Cleanup(served.Wait)
	return f, s
}

// Three sandboxes, each within its own limits, send more unfinished headers than the filter can store.
func TestBudgetResetsTheLargestSandboxes(t *testing.T) {
	const budget, modest, greedy = 16 << 20, 5, 200
	runtime.GC() // for the baseline
	f, sockets := serveOnLoopback(t, heapBytes()+budget)
	head := "GET / HTTP/1.1\r\nX: " + strings.Repeat("x", 60<<10)
	first := netip.MustParseAddr("127.0.0.2")
	address := first
	for _, count := range []int{modest, greedy, greedy, greedy} {
		f.Put(Guest{ID: types.NewSandboxID("aaaaaa"), Address: address, Rules: types.NoInternet()})
		for range count {
			c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: address.AsSlice()}}).DialContext(t.Context(), "tcp4", sockets.HTTP.Addr().String())
			if err != nil {
				continue // it was reset already
			}
			t.Cleanup(func() { _ = c.Close() })
			_, _ = io.WriteString(c, head)
		}
		address = address.Next()
	}
	ctx, cancel := context.WithTimeout(t.Context(), headTimeout/2)
	defer cancel()
	for retry.Wait(ctx, time.Second) && f.Connections()*len(head) > budget {
		runtime.GC() // as the memory limit of the real process does
	}
	if left := f.sandboxAt(first).connections(); ctx.Err() != nil || left != modest {
		t.Errorf("%d connections remain, and %d of the modest sandbox's %d", f.Connections(), left, modest)
	}
}
