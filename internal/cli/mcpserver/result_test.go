package mcpserver

import (
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

func TestLongTextIsCutBetweenCharacters(t *testing.T) {
	for limit, want := range map[int]string{8: "日\n[24 bytes omitted]\n日", 10: "日\n[24 bytes omitted]\n日", 31: strings.Repeat("日", 10)} {
		out := &result{limit: limit}
		out.printf("%s", strings.Repeat("日", 10))
		if got, _ := out.finish(nil).Content[0].(*mcp.TextContent); got == nil || got.Text != want {
			t.Errorf("limit %d: got %+v, want %q", limit, got, want)
		}
	}
}
