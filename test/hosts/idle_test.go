package hosts_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

const (
	idlePeriod   = 10 * time.Minute
	stalledBytes = 64 << 20 // more than all buffers on the way
)

// TestIdleClients has clients read nothing for ten minutes, and then continue. One node is reached directly, the other through its link.
func TestIdleClients(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Hidden: 1, Programs: []string{workloadDir}})
	var clients sync.WaitGroup
	defer clients.Wait()
	afterIdle := func(resume func()) { // each client has its own timer, so that slow steps do not lengthen its idle time
		clients.Go(func() {
			pause(t.Context(), idlePeriod)
			resume()
		})
	}
	afterIdle(idleConnection(t, c.Server, "127.0.0.1:3000", "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"))
	var ids []string
	for _, m := range c.Nodes {
		id := sandboxOn(t, c, m).ID
		work(t, c, c.Server, id)
		ids = append(ids, id)
		header := " HTTP/1.1\r\nHost: localhost\r\nE2b-Sandbox-Id: " + id + "\r\nE2b-Sandbox-Port: " + workloadPort + "\r\n\r\n"
		afterIdle(idleConnection(t, c.Server, "127.0.0.1:3002", "GET /ok"+header))
		afterIdle(idleConnection(t, c.Server, "127.0.0.1:3002", "GET /zeros"+header))
		afterIdle(unreadCommand(t, c.Server, id, fmt.Sprintf("head -c %d /dev/zero", stalledBytes), stalledBytes))
		afterIdle(unreadCommand(t, c.Server, id, fmt.Sprintf("sleep %d; printf x", idlePeriod/time.Second), 1))
	}
	for range 9 { // the stalled clients must not block others
		pause(t.Context(), idlePeriod/10)
		for _, id := range ids {
			execIn(t, c, id, "true")
		}
	}
}

// idleConnection sends a request. The returned function reads the response, and repeats the request on the same connection.
func idleConnection(t *testing.T, m *harness.Machine, address, request string) func() {
	t.Helper()
	conn, err := m.Dial(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	responses := bufio.NewReader(conn)
	_, _ = io.WriteString(conn, request) // a failure shows in the response
	receive := func() error {
		resp, err := http.ReadResponse(responses, nil)
		if err != nil {
			return err
		}
		defer func() { _ = resp.Body.Close() }()
		if resp.StatusCode/100 != 2 {
			return errors.New(resp.Status)
		}
		_, err = io.Copy(io.Discard, resp.Body)
		return err
	}
	return func() {
		err := receive()
		if _, _ = io.WriteString(conn, request); err == nil {
			err = receive()
		}
		if err != nil {
			t.Errorf("%q: %v", request, err)
		}
	}
}

// unreadCommand starts a command, and returns a function that reads its output and checks its size.
func unreadCommand(t *testing.T, server *harness.Machine, id, script string, size int64) func() {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, harness.Binary(t), "--data-dir", server.DataDir(), "sandbox", "exec", id, script)
	output, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		n, _ := io.Copy(io.Discard, output) // a failure shows in the size
		if err := cmd.Wait(); err != nil || n != size {
			t.Errorf("%s: %d bytes of output, %v; want %d", script, n, err, size)
		}
	}
}
