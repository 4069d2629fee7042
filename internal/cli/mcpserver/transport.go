package mcpserver

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"sync"

	"github.com/modelcontextprotocol/go-sdk/jsonrpc"
	"github.com/modelcontextprotocol/go-sdk/mcp"
)

// newTransport returns a transport that responds to an invalid line with an error. The SDK's own would end the session, and so delete its
// sandboxes.
func newTransport(in io.Reader, out io.Writer) mcp.Transport {
	responses := &lockedWriter{w: out}
	return &mcp.IOTransport{
		Reader:        io.NopCloser(&validLines{in: bufio.NewReader(in), responses: responses}),
		Writer:        responses,
		MaxLineLength: -1, // the client is the process that started the server
	}
}

// validLines reads the lines of in that are JSON-RPC messages.
type validLines struct {
	in        *bufio.Reader
	responses io.Writer
	pending   bytes.Buffer
}

func (v *validLines) Read(p []byte) (int, error) {
	for v.pending.Len() == 0 {
		line, err := v.in.ReadBytes('\n')
		if line = bytes.Trim(line, "\ufeff \t\r\n"); len(line) > 0 {
			err = v.admit(line)
		}
		if err != nil {
			return 0, err
		}
	}
	return v.pending.Read(p)
}

// admit queues a valid line, and responds to any other.
func (v *validLines) admit(line []byte) error {
	failure := jsonrpc.Error{Code: jsonrpc.CodeParseError, Message: "the line is not valid JSON"}
	if json.Valid(line) {
		_, err := jsonrpc.DecodeMessage(line)
		if err == nil {
			v.pending.Write(line)
			return v.pending.WriteByte('\n')
		}
		failure = jsonrpc.Error{Code: jsonrpc.CodeInvalidRequest, Message: fmt.Sprintf("expected one JSON-RPC 2.0 message: %v", err)}
	}
	var request struct{ ID json.RawMessage }
	_ = json.Unmarshal(line, &request) // an unknown ID is null
	return json.NewEncoder(v.responses).Encode(map[string]any{"jsonrpc": "2.0", "id": request.ID, "error": failure})
}

// lockedWriter serializes writes, each of which is one message.
type lockedWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}

func (*lockedWriter) Close() error { return nil }
