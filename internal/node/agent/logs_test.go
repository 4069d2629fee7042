package agent

import (
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

func TestLogs(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		get := func(req *agentv1.LogsRequest) (out []string) {
			t.Helper()
			req.Id = string(id)
			resp, err := n.Logs(t.Context(), req)
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range resp.GetEntries() {
				out = append(out, e.GetLevel()+" "+e.GetLogger()+" "+e.GetMessage())
			}
			return out
		}
		if got := strings.Join(get(&agentv1.LogsRequest{}), "; "); got != "info envd early; info node sandbox started; info guest late" {
			t.Errorf("logs: %s", got)
		}
		if got := get(&agentv1.LogsRequest{Limit: 1}); len(got) != 1 {
			t.Errorf("limited: %v", got)
		}
		if got := get(&agentv1.LogsRequest{Start: timestamppb.New(time.Date(2050, 1, 1, 0, 0, 0, 0, time.UTC))}); len(got) != 1 {
			t.Errorf("with a start time: %v", got)
		}
		m.mu.Lock()
		m.silent = true
		m.mu.Unlock()
		if got := get(&agentv1.LogsRequest{}); len(got) != 1 {
			t.Errorf("logs of an unresponsive guest: %v", got)
		}
		if err := m.host.OOM(id); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := get(&agentv1.LogsRequest{}); len(got) != 2 || got[1] != "error node sandbox stopped: out of memory: the limit is 256 MiB" {
			t.Errorf("logs after the exit: %v", got)
		}
		if _, err := n.Logs(t.Context(), &agentv1.LogsRequest{Id: string(id), Limit: 1e6}); codeOf(err) != connect.CodeInvalidArgument {
			t.Errorf("a large limit: %v", err)
		}
	})
}

func FuzzGuestLogs(f *testing.F) {
	f.Add([]byte(`[{"time":"2026-01-01T00:00:00Z","level":"info","logger":"envd","message":"m","fields":{"a":"b"}}]`))
	f.Add([]byte(`[{"time":"9999-12-31T23:59:59-23:59"},{"message":"\ud800"}]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		entries, err := parseGuestLogs(data)
		if err != nil {
			return
		}
		if len(entries) > maxLogs {
			t.Errorf("%d entries", len(entries))
		}
		for _, w := range wire.LogToWire(entries) {
			if len(w.GetMessage()) > maxLogText || len(w.GetFields()) > maxLogFields {
				t.Errorf("entry too large: %d bytes, %d fields", len(w.GetMessage()), len(w.GetFields()))
			}
			if w.GetTime() != nil && w.GetTime().CheckValid() != nil {
				t.Errorf("time %v", w.GetTime())
			}
		}
	})
}

func FuzzGuestAnswer(f *testing.F) {
	f.Add([]byte("HTTP/1.1 204 No Content\r\n\r\n"))
	f.Add([]byte("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"))
	f.Add([]byte("HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\nabc"))
	f.Fuzz(func(t *testing.T, data []byte) {
		near, far := net.Pipe()
		go func() {
			_ = far.SetDeadline(time.Now().Add(5 * time.Second))
			buf := make([]byte, 4096)
			_, _ = far.Read(buf)
			_, _ = far.Write(data)
			_ = far.Close()
		}()
		g := newGuestConn(near)
		defer g.close()
		req, err := guestRequest(t.Context(), http.MethodGet, "/health", "", nil)
		if err != nil {
			t.Fatal(err)
		}
		if ans, err := g.do(req, maxGuestText); err == nil && len(ans.body) > maxGuestText {
			t.Errorf("body of %d bytes", len(ans.body))
		}
	})
}
