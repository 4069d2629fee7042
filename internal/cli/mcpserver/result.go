package mcpserver

import (
	"cmp"
	"fmt"
	"unicode/utf8"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

// maxImageBytes limits all images of a result.
const maxImageBytes = 4 << 20

// result collects a tool's output. Of long text it retains the start and the end.
type result struct {
	limit      int
	head, tail []byte
	omitted    int
	images     []mcp.Content
	imageBytes int
}

func (r *result) Write(p []byte) (int, error) {
	n := min(len(p), r.limit/2-len(r.head))
	r.head, r.tail = append(r.head, p[:n]...), append(r.tail, p[n:]...)
	excess := max(0, len(r.head)+len(r.tail)-r.limit)
	r.tail, r.omitted = r.tail[excess:], r.omitted+excess
	return len(p), nil
}

func (r *result) printf(format string, args ...any) { _, _ = fmt.Fprintf(r, format, args...) }

func (r *result) image(mime string, data []byte) {
	if r.imageBytes+len(data) > maxImageBytes {
		r.printf("[an image of %d bytes was omitted]\n", len(data))
		return
	}
	r.imageBytes += len(data)
	r.images = append(r.images, &mcp.ImageContent{MIMEType: mime, Data: data})
}

// omitSplitCharacters omits the parts of UTF-8 sequences on both sides of the gap.
func (r *result) omitSplitCharacters() {
	for range utf8.UTFMax - 1 {
		if c, size := utf8.DecodeLastRune(r.head); c == utf8.RuneError && size == 1 {
			r.head, r.omitted = r.head[:len(r.head)-1], r.omitted+1
		}
		if len(r.tail) > 0 && !utf8.RuneStart(r.tail[0]) {
			r.tail, r.omitted = r.tail[1:], r.omitted+1
		}
	}
}

func (r *result) finish(err error) *mcp.CallToolResult {
	if err != nil {
		r.printf("\nerror: %v", err)
	}
	text := string(r.head)
	if r.omitted > 0 {
		r.omitSplitCharacters()
		text = fmt.Sprintf("%s\n[%d bytes omitted]\n", r.head, r.omitted)
	}
	if text == "" && len(r.images) > 0 {
		return &mcp.CallToolResult{Content: r.images}
	}
	text = cmp.Or(text+string(r.tail), "(no output)")
	return &mcp.CallToolResult{IsError: err != nil, Content: append([]mcp.Content{&mcp.TextContent{Text: text}}, r.images...)}
}
