package mcpserver

import (
	"bufio"
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/jsonrpc"
)

func TestInvalidLinesDoNotEndTheSession(t *testing.T) {
	in, requests := io.Pipe()
	responses, out := io.Pipe()
	served := make(chan error, 1)
	go func() {
		served <- Serve(t.Context(), nil, Config{}, in, out)
		_ = out.Close()
	}()
	decoder := json.NewDecoder(responses)
	for _, c := range []struct {
		line, id string
		code     int
	}{
		{`{bad json`, "null", -32700},
		{`{"jsonrpc": "2.0", "id": 1, "method": "ping"} and more`, "null", -32700},
		{`{"jsonrpc": "1.0", "id": "a", "method": "ping"}`, `"a"`, -32600},
		{`[]`, "null", -32600},
		{`7`, "null", -32600},
		{"\r\n\ufeff" + `{"jsonrpc": "2.0", "id": 2, "method": "ping"} ` + "\r", "2", 0},
		{`{"jsonrpc": "2.0", "id": 3,` + strings.Repeat(" ", 17<<20) + `"method": "ping"}`, "3", 0},
	} {
		go func() { _, _ = io.WriteString(requests, c.line+"\n") }()
		var got struct {
			ID    json.RawMessage
			Error struct{ Code int }
		}
		if err := decoder.Decode(&got); err != nil || string(got.ID) != c.id || got.Error.Code != c.code {
			t.Fatalf("%.60q: got ID %s, code %d, %v; want ID %s, code %d", c.line, got.ID, got.Error.Code, err, c.id, c.code)
		}
	}
	_ = requests.Close()
	if err := <-served; err != nil {
		t.Error(err)
	}
}

func FuzzValidLines(f *testing.F) {
	f.Add(`{"jsonrpc": "2.0", "id": 1, "method": "ping"}` + "\n{bad\n[]\r\n")
	f.Fuzz(func(t *testing.T, input string) {
		valid, err := io.ReadAll(&validLines{in: bufio.NewReader(strings.NewReader(input)), responses: io.Discard})
		if err != nil {
			t.Fatal(err)
		}
		for line := range bytes.Lines(valid) {
			if _, err := jsonrpc.DecodeMessage(line); err != nil || !json.Valid(line) {
				t.Errorf("admitted %q: %v", line, err)
			}
		}
	})
}
