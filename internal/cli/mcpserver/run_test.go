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
