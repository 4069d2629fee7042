package mcpserver

import (
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

func TestCellWithMarkup(t *testing.T) {
	const cell = `{"type": "result", "text": "<IPython.core.display.HTML object>", "html": "<b>x</b>"}
{"type": "result", "text": "<IPython.core.display.Markdown object>", "markdown": "# m"}
{"type": "result", "text": "a frame", "html": "<table>"}
{"type": "end_of_execution"}`
	out := &result{limit: 1000}
	got, _ := out.finish(readCell(strings.NewReader(cell), out)).Content[0].(*mcp.TextContent)
	if want := "<b>x</b>\n# m\na frame\n"; got == nil || got.Text != want {
		t.Errorf("got %+v, want %q", got, want)
	}
}

func TestPublicURL(t *testing.T) {
	for _, c := range []struct{ proxy, domain, want string }{
		{"http://127.0.0.1:3002", "", "http://80-id.cloister.localhost:3002/"},
		{"http://[::]:3002", "", "http://80-id.cloister.localhost:3002/"},
		{"https://sandbox.a.test", "a.test", "https://80-id.a.test/"},
		{"https://sandbox.a.test:3002", "a.test", "https://80-id.a.test:3002/"},
		{"https://sandbox.a.test:3002", "a.test:8443", "https://80-id.a.test:8443/"},
		{"http://192.0.2.1:3002/", "", "http://192.0.2.1:3002/sandbox/id/80/"},
		{"https://localhost:3002", "", "https://localhost:3002/sandbox/id/80/"},
	} {
		if got := publicURL(c.proxy, c.domain, "id", 80); got != c.want {
			t.Errorf("proxy %s, domain %q: got %s, want %s", c.proxy, c.domain, got, c.want)
		}
	}
}
