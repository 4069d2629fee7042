package e2e_test

import (
	"net/http"
	"net/url"
	"os/exec"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

type args = map[string]any

// mcpClient is the official client, connected to `cloister mcp`.
type mcpClient struct {
	*mcp.ClientSession
	t *testing.T
}

func connectMCP(t *testing.T, d *harness.Daemon, flags ...string) mcpClient {
	t.Helper()
	return connectMCPCommand(t, exec.CommandContext(t.Context(), harness.Binary(t), append([]string{"--data-dir", d.DataDir(), "mcp"}, flags...)...))
}

func connectMCPCommand(t *testing.T, cmd *exec.Cmd) mcpClient {
	t.Helper()
	s, err := mcp.NewClient(&mcp.Implementation{Name: "test"}, nil).Connect(t.Context(), &mcp.CommandTransport{Command: cmd, TerminateDuration: time.Minute}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return mcpClient{s, t}
}

// call returns the text of a result, followed by the types of its images.
func (c mcpClient) call(tool string, in args, want string, wantError bool) string {
	c.t.Helper()
	result, err := c.CallTool(c.t.Context(), &mcp.CallToolParams{Name: tool, Arguments: in})
	if err != nil {
		c.t.Fatalf("%s: %v", tool, err)
	}
	var text strings.Builder
	for _, content := range result.Content {
		switch content := content.(type) {
		case *mcp.TextContent:
			text.WriteString(content.Text)
		case *mcp.ImageContent:
			text.WriteString(content.MIMEType)
		}
	}
	if result.IsError != wantError || !strings.Contains(text.String(), want) {
		c.t.Errorf("%s %v: got %q (error: %t), want %q", tool, in, &text, result.IsError, want)
	}
	return text.String()
}

func (c mcpClient) ok(tool string, in args, want string) string { return c.call(tool, in, want, false) }
func (c mcpClient) fails(tool string, in args, want string)     { c.call(tool, in, want, true) }

// checkOwnOrigin checks that an absolute path at the guest agent's URL reaches the sandbox.
func checkOwnOrigin(t *testing.T, d *harness.Daemon, agentURL string) {
	t.Helper()
	origin, err := url.Parse(agentURL)
	if err != nil {
		t.Fatal(err)
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1:"+origin.Port()+"/health", http.NoBody)
	if err != nil || !strings.HasSuffix(d.ProxyURL, ":"+origin.Port()) {
		t.Fatalf("got %s, %v; want the port of %s", agentURL, err, d.ProxyURL)
	}
	req.Host = origin.Host
	resp, err := (&http.Client{Timeout: time.Minute}).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	if err := resp.Body.Close(); err != nil || resp.StatusCode != http.StatusNoContent {
		t.Errorf("GET /health at %s: %s, %v; want 204", agentURL, resp.Status, err)
	}
}

func TestMCPServer(t *testing.T) {
	t.Parallel()
	d := harness.Start(t)
	foreign := mustCLI(t, d, "sandbox", "create")
	c := connectMCP(t, d, "--template", "base", "--max-sandboxes", "2", "--max-snapshots", "1", "--max-output", "200", "--deny-out", "192.0.2.0/24")

	c.ok("write_file", args{"path": "d/f", "content": "one two-two"}, "/home/user/d/f")
	c.fails("edit_file", args{"path": "d/f", "old_text": "two", "new_text": "2"}, "2 times")
	c.ok("edit_file", args{"path": "d/f", "old_text": "one", "new_text": "1"}, "")
	c.ok("write_file", args{"path": "dos", "content": "a\r\nb\r\n"}, "")
	c.ok("edit_file", args{"path": "dos", "old_text": "a\nb", "new_text": "c\nd"}, "")
	c.ok("read_file", args{"path": "dos"}, "c\r\nd\r\n")
	c.ok("write_file", args{"path": "run", "content": "aaa"}, "")
	c.fails("edit_file", args{"path": "run", "old_text": "aa", "new_text": "b"}, "overlap")
	c.fails("get_url", args{"port": 0}, "1 to 65535")
	c.ok("list_files", args{"path": "d"}, "f (9 bytes)")
	c.ok("run_command", args{"command": "printf %01000d 7"}, "[800 bytes omitted]")
	c.fails("run_command", args{"command": "exit 3"}, "exit code 3")
	c.fails("run_command", args{"command": "sleep 600", "timeout_seconds": 1}, "timed out")
	c.ok("run_command", args{"command": "sleep 600", "background": true}, "writes to")
	c.fails("run_command", args{"command": "sleep 600 & echo $! >job; echo started; exit 4"}, "started\n\nerror: exit code 4")
	c.ok("run_command", args{"command": "kill $(<job)"}, "")
	checkOwnOrigin(t, d, c.ok("get_url", args{"port": 49983}, "http://49983-"))
	c.ok("run_code", args{"code": "n=41", "language": "bash"}, "")
	c.fails("run_code", args{"code": "1", "language": "cobol"}, "cobol")
	c.ok("pause_sandbox", args{}, "")
	c.ok("list_sandboxes", args{}, "paused")
	c.ok("run_code", args{"code": "echo $((n + 1))", "language": "bash"}, "42")

	snapshot := c.ok("snapshot_sandbox", args{}, "")
	c.fails("snapshot_sandbox", args{}, "limit of 1")
	for tool, in := range map[string]args{"fork_sandbox": {}, "create_sandbox": {"snapshot_id": snapshot}} {
		id := c.ok(tool, in, "")
		c.fails(tool, in, "limit of 2")
		c.ok("read_file", args{"sandbox_id": id, "path": "d/f"}, "1 two-two")
		if box, err := d.Client().GetSandbox(t.Context(), id); err != nil || !reflect.DeepEqual(box.Egress.Deny, []string{"192.0.2.0/24"}) {
			t.Errorf("%s: got %+v, %v; want the rules of the flags", tool, box.Egress, err)
		}
		c.ok("kill_sandbox", args{"sandbox_id": id}, "")
	}
	c.ok("delete_snapshot", args{"snapshot_id": snapshot}, "")
	c.ok("snapshot_sandbox", args{}, "")
	c.fails("delete_snapshot", args{"snapshot_id": "base"}, "no snapshot")
	c.fails("create_sandbox", args{"snapshot_id": "base"}, "no snapshot")
	c.fails("run_command", args{"sandbox_id": foreign, "command": "true"}, "no sandbox")
	c.fails("kill_sandbox", args{"sandbox_id": foreign}, "no sandbox")

	mustCLI(t, d, "sandbox", "kill", strings.Fields(c.ok("list_sandboxes", args{}, "running"))[0])
	c.fails("run_command", args{"command": "true"}, "has ended")
	c.ok("run_command", args{"command": "echo new"}, "new")

	if err := c.Close(); err != nil {
		t.Error(err)
	}
	if left, _, err := d.Client().ListSandboxes(t.Context(), client.ListSandboxesOptions{}); err != nil || len(left) != 1 || left[0].ID != foreign {
		t.Errorf("got %+v, %v; want only the other sandbox", left, err)
	}
	if left, _, err := d.Client().ListSnapshots(t.Context(), client.ListSnapshotsOptions{}); err != nil || len(left) != 0 {
		t.Errorf("got %+v, %v; want no snapshots", left, err)
	}
	testMCPKeyOfRoot(t, d)
}

// An agent that runs as root has only the permissions of the key in its configuration.
func testMCPKeyOfRoot(t *testing.T, d *harness.Daemon) {
	t.Helper()
	key, err := d.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "agent", Role: "sandboxes"})
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), harness.Binary(t), "mcp", "--template", "base")
	cmd.Env = []string{"CLOISTER_DATA_DIR=" + d.DataDir(), "CLOISTER_API_KEY=" + key.Secret}
	c := connectMCPCommand(t, cmd)
	c.ok("run_command", args{"command": "echo allowed"}, "allowed")
	mustCLI(t, d, "key", "revoke", key.ID)
	c.fails("create_sandbox", args{}, "key")
}
