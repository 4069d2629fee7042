package agent

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	crand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	rpclink "github.com/cloister-dev/cloister/internal/rpc/link"
)

// tlsPeer dials one node over TLS on loopback.
type tlsPeer struct {
	address string
	config  *tls.Config
}

func (p tlsPeer) DialPeer(ctx context.Context, _ types.NodeID, _ string) (net.Conn, error) {
	d := tls.Dialer{Config: p.config}
	return d.DialContext(ctx, "tcp", p.address)
}

// serveTLS serves a node's artifacts over TLS on loopback.
func serveTLS(b *testing.B, n *node) tlsPeer {
	b.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), crand.Reader)
	n.m.check(err)
	cert := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"node"}, NotAfter: time.Now().Add(time.Hour)}
	raw, err := x509.CreateCertificate(crand.Reader, cert, cert, key.Public(), key)
	n.m.check(err)
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{raw}, PrivateKey: key}}, MinVersion: tls.VersionTLS13,
	})
	n.m.check(err)
	srv := &http.Server{Handler: n.Artifacts(), BaseContext: func(net.Listener) context.Context {
		return rpclink.WithMember(b.Context(), types.Member{Role: types.RoleServer})
	}}
	go func() { _ = srv.Serve(l) }() // exits with the server
	b.Cleanup(func() { _ = srv.Close() })
	leaf, err := x509.ParseCertificate(raw)
	n.m.check(err)
	roots := x509.NewCertPool()
	roots.AddCert(leaf)
	return tlsPeer{l.Addr().String(), &tls.Config{RootCAs: roots, ServerName: "node", MinVersion: tls.VersionTLS13}}
}

// createLargeCheckpoint creates a sparse checkpoint of 1 GiB with 64 MiB of data, and a few small files.
func (n *node) createLargeCheckpoint(id string) {
	n.m.t.Helper()
	st, err := n.saves.Begin(id)
	n.m.check(err)
	noise := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(noise)
	f, err := os.Create(filepath.Join(st.Dir(), "pages.img"))
	n.m.check(err)
	n.m.check(f.Truncate(1 << 30))
	for i := range int64(16) {
		_, err := f.WriteAt(noise, i*(60<<20))
		n.m.check(err)
	}
	n.m.check(f.Sync())
	n.m.check(f.Close())
	for _, name := range []string{"checkpoint.img", "pages_meta.img"} {
		n.m.check(os.WriteFile(filepath.Join(st.Dir(), name), noise[:200<<10], 0o600))
	}
	_, err = n.saves.Commit(st, checkpoint.Manifest{Kind: types.CheckpointMemory, ImageDigest: digestOf("one"), CreatedAt: now()})
	n.m.check(err)
}

// BenchmarkFetch transfers a checkpoint of 64 MiB to disk between two in-process nodes, over TLS on loopback. best-ms is the fastest run,
// which is the most useful figure on a busy host. cpu-ms/op is the CPU time of both nodes.
func BenchmarkFetch(b *testing.B) {
	m, other := newTestHost(b), newTestHost(b)
	n := m.boot()
	n.createLargeCheckpoint("heap")
	other.peers = serveTLS(b, n)
	to := other.boot()
	b.SetBytes(64 << 20)
	best, used := time.Hour, processTime(b)
	for b.Loop() {
		began := time.Now()
		resp, err := to.fetch("heap", false, &agentv1.Peer{NodeId: string(n.node)})
		m.check(err)
		if resp.GetMovedBytes() < 64<<20 {
			b.Fatal(resp)
		}
		best = min(best, time.Since(began))
		b.StopTimer()
		m.check(to.saves.Remove("heap"))
		b.StartTimer()
	}
	b.ReportMetric(float64(best.Milliseconds()), "best-ms")
	b.ReportMetric(float64((processTime(b)-used).Milliseconds())/float64(b.N), "cpu-ms/op")
}

// processTime returns the CPU time that the process has used.
func processTime(b *testing.B) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
