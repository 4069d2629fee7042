package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/localca"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestSDKLeavesStoppingServers replaces the server of a busy SDK many times. All servers accept from one socket.
func TestSDKLeavesStoppingServers(t *testing.T) {
	harness.InstallPackages(t, filepath.Join(harness.Root(), "test", "e2e"))
	program := []string{"node_modules/.bin/node", "testdata/busy-client.mjs"}
	t.Run("HTTP2", func(t *testing.T) { replaceServers(t, program, "2", 30) })
	t.Run("HTTP1", func(t *testing.T) { replaceServers(t, program, "1.1", 4) }) // the SDK takes four seconds to close an idle connection
}

// TestPythonSDKLeavesStoppingServers is TestSDKLeavesStoppingServers for Python.
func TestPythonSDKLeavesStoppingServers(t *testing.T) {
	program := []string{harness.Python(t, "sdk"), "-B", "../python/sdk/busy_client.py"}
	t.Run("HTTP2", func(t *testing.T) { replaceServers(t, program, "2", 30) })
	t.Run("HTTP1", func(t *testing.T) { replaceServers(t, program, "1.1", 4) }) // an idle connection can use up the grace period
}

// refusedStream is a rare error of the Python SDK, which docs/reference/known-issues.md lists.
const refusedStream = "RemoteProtocolError('<StreamReset stream_id:-1, error_code:7, remote_reset:True>')"

func replaceServers(t *testing.T, program []string, version string, restarts int) {
	t.Helper()
	certificate, err := localca.Open(t.TempDir(), "", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ca, _, caErr := certificate.Bundle()
	port, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err := errors.Join(err, caErr); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = port.Close() }()
	var out bytes.Buffer
	sdk := exec.CommandContext(t.Context(), program[0], program[1:]...)
	sdk.Env = append(os.Environ(), "E2B_API_URL=https://"+port.Addr().String(), "E2B_API_KEY=e2b_"+strings.Repeat("0", 40), "NODE_EXTRA_CA_CERTS="+ca, "SSL_CERT_FILE="+ca,
		"NO_PROXY=*", "no_proxy=*", "E2B_HTTP_VERSION="+version)
	sdk.Stdout, sdk.Stderr = &out, &out
	input, err := sdk.StdinPipe()
	if err := errors.Join(err, sdk.Start()); err != nil {
		t.Fatal(err)
	}
	config := certificate.TLSConfig()
	stop := func() {}
	for range restarts {
		next, busy := serveTimeouts(t, port, config)
		stop()
		select {
		case <-busy:
		case <-time.After(time.Minute):
			t.Fatal("the SDK does not use the next server")
		}
		stop = next
	}
	defer stop()
	var outcomes map[string]int
	err = errors.Join(input.Close(), sdk.Wait(), json.Unmarshal(out.Bytes(), &outcomes))
	if outcomes[refusedStream] == 1 {
		delete(outcomes, refusedStream)
	}
	if err != nil || len(outcomes) != 1 || outcomes["passed"] == 0 {
		t.Errorf("%v: %s", err, &out)
	}
}

// serveTimeouts starts a server on a copy of a socket. It closes busy once that has had some requests.
func serveTimeouts(t *testing.T, port *net.TCPListener, config *tls.Config) (stop func(), busy chan struct{}) {
	t.Helper()
	file, err := port.File()
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.FileListener(file)
	if err := errors.Join(err, file.Close()); err != nil {
		t.Fatal(err)
	}
	secure := func(l net.Listener) net.Listener {
		return socket.Secure(l, config, func(net.Conn) bool { return true })
	}
	drainer := socket.NewDrainer(l, secure, httpio.NeedsDrain)
	var requests atomic.Int64
	busy = make(chan struct{})
	server := &http.Server{ConnContext: socket.WithConn, ReadHeaderTimeout: time.Minute, Handler: drainer.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 50 {
			close(busy)
		}
		_, _ = w.Write([]byte("{}"))
	}))}
	go func() { _ = server.Serve(drainer) }()
	return func() {
		const grace = 10 * time.Second // the default of shutdown-grace
		ctx, cancel := context.WithTimeout(t.Context(), grace)
		defer cancel()
		drainer.Drain(ctx)
		ctx, cancel = context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := server.Shutdown(ctx); err != nil {
			t.Error(err)
		}
	}, busy
}
