// Package mcpserver serves sandboxes as tools of the Model Context Protocol.
//
// The client is untrusted. It reaches only the sandboxes and snapshots that its session created, and never the host's files. The session's
// mutex is held during lifecycle calls, so that concurrent tools cannot exceed the limits.
package mcpserver

import (
	"context"
	"errors"
	"io"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// Config has the operator's limits.
type Config struct {
	// Sandbox is the request for every sandbox.
	Sandbox                    client.CreateSandboxRequest
	MaxSandboxes, MaxSnapshots int
	// MaxOutput limits the text of a result, in bytes.
	MaxOutput int
	Version   string
}

// Serve serves one client until it disconnects or ctx is done, and then deletes what the client created.
func Serve(ctx context.Context, cn *clientconn.Conn, cfg Config, in io.Reader, out io.Writer) error {
	server := mcp.NewServer(&mcp.Implementation{Name: "cloister", Version: cfg.Version}, &mcp.ServerOptions{
		Instructions: "These tools work in an isolated Linux sandbox, which is created at first use. Files and processes persist between calls.",
	})
	s := &session{cn: cn, cfg: cfg, server: server, stopping: ctx.Done()}
	addTool(s, "create_sandbox", "Create an additional sandbox and return its ID.", s.createSandbox)
	addTool(s, "list_sandboxes", "List your sandboxes and their states.", s.listSandboxes)
	addTool(s, "kill_sandbox", "Kill a sandbox and delete its files.", s.killSandbox)
	addTool(s, "pause_sandbox", "Pause a sandbox. Its next use resumes it.", s.pauseSandbox)
	addTool(s, "fork_sandbox", "Copy a sandbox with its files and processes, and return the copy's ID.", s.forkSandbox)
	addTool(s, "snapshot_sandbox", "Save a sandbox's files and processes, and return a snapshot ID for create_sandbox.", s.snapshotSandbox)
	addTool(s, "delete_snapshot", "Delete a snapshot. Sandboxes that were created from it continue to run.", s.deleteSnapshot)
	addTool(s, "get_url", "Return the URL of a port of a sandbox.", inGuest(s, s.portURL))
	addTool(s, "run_command", "Run a bash command as the default user and return its output. Use sudo to change files that run_code created.", inGuest(s, runCommand))
	addTool(s, "run_code", "Run code as root in a notebook kernel that retains its state. Returns output, the last value and plots.", inGuest(s, s.runCode))
	addTool(s, "read_file", "Read a text file or an image.", inGuest(s, readFile))
	addTool(s, "write_file", "Create or replace a text file, and its parent directories.", inGuest(s, writeFile))
	addTool(s, "edit_file", "Replace text that occurs exactly once in a file.", inGuest(s, editFile))
	addTool(s, "list_files", "List a directory.", inGuest(s, listFiles))
	err := server.Run(ctx, newTransport(in, out))
	if ctx.Err() != nil {
		err = nil
	}
	return errors.Join(err, s.close(context.WithoutCancel(ctx)))
}

// tool writes its result to out. An error is appended to it.
type tool[In any] func(ctx context.Context, in In, out *result) error

func addTool[In any](s *session, name, description string, run tool[In]) {
	mcp.AddTool(s.server, &mcp.Tool{Name: name, Description: description}, func(ctx context.Context, _ *mcp.CallToolRequest, in In) (*mcp.CallToolResult, any, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() { // the SDK's shutdown waits for running tools
			select {
			case <-s.stopping:
				cancel()
			case <-ctx.Done():
			}
		}()
		out := &result{limit: s.cfg.MaxOutput}
		return out.finish(s.cn.Check(run(ctx, in, out))), nil, nil
	})
}

// Target selects a sandbox. It is exported for the schema generator.
type Target struct {
	SandboxID string `json:"sandbox_id,omitempty" jsonschema:"default: your oldest sandbox"`
}

func (t Target) id() string { return t.SandboxID }

func inGuest[In interface{ id() string }](s *session, run func(context.Context, *clientconn.Guest, In, *result) error) tool[In] {
	return func(ctx context.Context, in In, out *result) error {
		g, err := s.open(ctx, in.id())
		if err != nil {
			return err
		}
		return run(ctx, g, in, out)
	}
}
