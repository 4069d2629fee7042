package mcpgateway

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

// TestMain also acts as a server on the official SDK.
func TestMain(m *testing.M) {
	if len(os.Args) != 2 || os.Args[1] != "upstream" {
		m.Run()
		return
	}
	s := mcp.NewServer(&mcp.Implementation{Name: "test"}, &mcp.ServerOptions{PageSize: 1})
	for _, name := range []string{"first", "second"} {
		s.AddTool(&mcp.Tool{Name: name, InputSchema: object{"type": "object"}}, func(_ context.Context, r *mcp.CallToolRequest) (*mcp.CallToolResult, error) {
			return &mcp.CallToolResult{Content: []mcp.Content{&mcp.TextContent{Text: name + string(r.Params.Arguments)}}}, nil
		})
	}
	s.AddPrompt(&mcp.Prompt{Name: "p"}, func(context.Context, *mcp.GetPromptRequest) (*mcp.GetPromptResult, error) {
		return &mcp.GetPromptResult{Description: "prompt"}, nil
	})
	s.AddResource(&mcp.Resource{Name: "r", URI: "test:r"}, func(context.Context, *mcp.ReadResourceRequest) (*mcp.ReadResourceResult, error) {
		return &mcp.ReadResourceResult{Contents: []*mcp.ResourceContents{{Text: "resource"}}}, nil
	})
	_ = s.Run(context.Background(), &mcp.StdioTransport{})
}

type bearer string

func (b bearer) RoundTrip(r *http.Request) (*http.Response, error) {
	r.Header.Set("Authorization", "Bearer "+string(b))
	return http.DefaultTransport.RoundTrip(r)
}

func TestOfficialClientAndServer(t *testing.T) {
	server := httptest.NewServer(&gateway{token: "right", upstreams: []*upstream{{config: serverConfig{RunCmd: "exec /proc/$PPID/exe upstream"}}}})
	defer server.Close()
	connect := func(token bearer) (*mcp.ClientSession, error) {
		transport := &mcp.StreamableClientTransport{Endpoint: server.URL + "/mcp", HTTPClient: &http.Client{Transport: token}}
		return mcp.NewClient(&mcp.Implementation{Name: "test"}, nil).Connect(t.Context(), transport, nil)
	}
	if _, err := connect("wrong"); err == nil {
		t.Error("a wrong token was accepted")
	}
	s, err := connect("right")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	result, err := s.CallTool(t.Context(), &mcp.CallToolParams{Name: "second", Arguments: object{"n": 1}})
	if err != nil {
		t.Fatal(err)
	}
	if text, ok := result.Content[0].(*mcp.TextContent); !ok || text.Text != `second{"n":1}` {
		t.Errorf("got %+v", result.Content[0])
	}
	if got, err := s.GetPrompt(t.Context(), &mcp.GetPromptParams{Name: "p"}); err != nil || got.Description != "prompt" {
		t.Errorf("got %+v, %v", got, err)
	}
	if got, err := s.ReadResource(t.Context(), &mcp.ReadResourceParams{URI: "test:r"}); err != nil || got.Contents[0].Text != "resource" {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestToolsWithoutSchema(t *testing.T) {
	const server = `read l; echo '{"id":1,"result":{"capabilities":{"tools":{}}}}'; read l; read l
echo '{"id":2,"result":{"tools":[{"name":"a"},{"name":"b","inputSchema":{}}]}}'; read l`
	tools, _ := (&gateway{upstreams: []*upstream{{config: serverConfig{RunCmd: server}}}}).list(t.Context(), "tools/list", "tools")
	if got := fmt.Sprint(tools); strings.Count(got, "inputSchema:map[type:object]") != 2 {
		t.Errorf("got %s", got)
	}
}

func TestConfig(t *testing.T) {
	for _, text := range []string{`{"github/a/b":{"runCmd":"r","installCmd":"i"}}`, `{"github/a/b":{"run_cmd":"r","install_cmd":"i"}}`} {
		config, err := parseConfig(strings.NewReader(text))
		if got := config["github/a/b"]; err != nil || got.RunCmd != "r" || got.InstallCmd != "i" {
			t.Errorf("%s: got %+v, %v", text, got, err)
		}
	}
	for name, want := range map[string]string{"exa": "Docker's catalog", "https://github.com/a/b": "expected github/OWNER/REPO"} {
		if err := checkName(name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
	}
}

func FuzzConfig(f *testing.F) {
	for _, name := range []string{"github/a/b.js", "github/../b", "github/a/b;c", "exa"} {
		f.Add(`{"` + name + `":{"runCmd":"x"}}`)
	}
	f.Fuzz(func(t *testing.T, text string) {
		config, err := parseConfig(strings.NewReader(text))
		for name := range config {
			if err == nil && (path.Dir(path.Dir(name)) != "github" || strings.ContainsAny(name, " ;$'\"`\n")) {
				t.Errorf("%q was accepted", name)
			}
		}
	})
}
