package proxy

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	agent "github.com/cloister-dev/cloister/internal/guest"
	"github.com/cloister-dev/cloister/internal/proxy"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
)

// serveAgent runs a real guest agent behind a proxy. It returns an HTTP/1.1 client and the agent's URL.
func serveAgent(b *testing.B) (c *http.Client, url string) {
	b.Helper()
	root := b.TempDir()
	check(b, os.Mkdir(filepath.Join(root, "etc"), 0o700))
	check(b, os.WriteFile(filepath.Join(root, "etc/passwd"), fmt.Appendf(nil, "user:x:%d:%d::%s:/bin/sh\n", os.Getuid(), os.Getgid(), root), 0o600))
	ln, err := (&net.ListenConfig{}).Listen(b.Context(), "tcp", "127.0.0.1:0")
	check(b, err)
	var served sync.WaitGroup
	served.Go(func() { _ = agent.New(agent.Config{Root: root}).Serve(b.Context(), ln) })
	b.Cleanup(served.Wait)
	url = fmt.Sprint(serveProxy(b, ln.Addr().String()), "/sandbox/", guestID, "/", proxy.GuestAgentPort)
	tr := &http.Transport{DisableCompression: true}
	b.Cleanup(tr.CloseIdleConnections)
	return &http.Client{Transport: tr}, url
}

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// withCPU repeats an operation, and reports the CPU time of the client, the proxy and the agent together.
func withCPU(b *testing.B, one func()) {
	b.Helper()
	used := func() time.Duration {
		var u syscall.Rusage
		check(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	one() // warm up the connection
	before := used()
	for b.Loop() {
		one()
	}
	b.ReportMetric(float64(used()-before)/float64(b.N), "cpu-ns/op")
}

// BenchmarkAgentCommand runs commands without output and with 16 MiB of it.
func BenchmarkAgentCommand(b *testing.B) {
	for _, size := range []int{0, 16 << 20} {
		b.Run(fmt.Sprint("bytes=", size), func(b *testing.B) {
			c, url := serveAgent(b)
			processes := processconnect.NewProcessClient(c, url, connect.WithProtoJSON())
			req := &process.StartRequest{Process: &process.ProcessConfig{Cmd: "/usr/bin/head", Args: []string{"-c", strconv.Itoa(size), "/dev/zero"}}}
			withCPU(b, func() {
				s, err := processes.Start(b.Context(), req)
				check(b, err)
				n := 0
				for s.Receive() {
					n += len(s.Msg().GetEvent().GetData().GetStdout())
				}
				if check(b, s.Close()); s.Err() != nil || n != size {
					b.Fatalf("%d bytes of output, %v", n, s.Err())
				}
			})
		})
	}
}

// BenchmarkAgentFile uploads and downloads files. The proxy buffers all uploads but the largest, so that it can send them again.
func BenchmarkAgentFile(b *testing.B) {
	for _, method := range []string{http.MethodPost, http.MethodGet} {
		for _, size := range []int{smallBytes, 4 << 20, transfer} {
			b.Run(fmt.Sprint("method=", method, "/bytes=", size), func(b *testing.B) {
				c, url := serveAgent(b)
				url += "/files?path=" + filepath.Join(b.TempDir(), "file")
				bodies := map[string][]byte{http.MethodPost: make([]byte, size)}
				call := func(method string) {
					req, err := http.NewRequestWithContext(b.Context(), method, url, bytes.NewReader(bodies[method]))
					check(b, err)
					req.Header.Set("Content-Type", "application/octet-stream")
					res, err := c.Do(req)
					check(b, err)
					n, err := io.Copy(onlyWriter{io.Discard}, res.Body)
					if check(b, res.Body.Close()); err != nil || res.StatusCode != http.StatusOK {
						b.Fatalf("status %d, %d bytes, %v", res.StatusCode, n, err)
					}
				}
				call(http.MethodPost)
				b.SetBytes(int64(size))
				withCPU(b, func() { call(method) })
			})
		}
	}
}
