package mcpgateway

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
)

// maxPages limits the pages of one server's list.
const maxPages = 100

// gateway serves MCP's streamable HTTP transport, without sessions.
type gateway struct {
	token     string
	upstreams []*upstream
}

func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var m message
	switch {
	case r.URL.Path != "/mcp":
		http.NotFound(w, r)
	case subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+g.token)) != 1:
		http.Error(w, "send the token from getMcpToken() as a bearer token", http.StatusUnauthorized)
	case r.Method != http.MethodPost:
		w.Header().Set("Allow", http.MethodPost)
		w.WriteHeader(http.StatusMethodNotAllowed)
	case json.NewDecoder(http.MaxBytesReader(w, r.Body, maxMessage)).Decode(&m) != nil:
		http.Error(w, "expected one JSON-RPC message", http.StatusBadRequest)
	case m.ID == nil || m.Method == "":
		w.WriteHeader(http.StatusAccepted)
	default:
		w.Header().Set("Content-Type", "application/json")
		_ = send(w, g.respond(r.Context(), &m)) // the client has left
	}
}

func (g *gateway) respond(ctx context.Context, m *message) object {
	result, err := g.handle(ctx, m)
	if err == nil {
		return object{"id": m.ID, "result": result}
	}
	known, ok := errors.AsType[*rpcError](err)
	if !ok {
		known = &rpcError{Code: codeInternal, Message: err.Error()}
	}
	return object{"id": m.ID, "error": known}
}

func (g *gateway) handle(ctx context.Context, m *message) (any, error) {
	kind, _, _ := strings.Cut(m.Method, "/")
	switch m.Method {
	case "initialize":
		var params struct{ ProtocolVersion string }
		if json.Unmarshal(m.Params, &params) != nil || !slices.Contains([]string{"2024-11-05", "2025-03-26"}, params.ProtocolVersion) {
			params.ProtocolVersion = protocolVersion
		}
		return object{
			"protocolVersion": params.ProtocolVersion, "serverInfo": implementation(),
			"capabilities": object{"tools": object{}, "prompts": object{}, "resources": object{}},
		}, nil
	case "ping":
		return object{}, nil
	case "tools/list", "prompts/list", "resources/list":
		items, _ := g.list(ctx, m.Method, kind)
		return object{kind: items}, nil
	case "resources/templates/list":
		items, _ := g.list(ctx, m.Method, "resourceTemplates")
		return object{"resourceTemplates": items}, nil
	case "tools/call", "prompts/get":
		return g.forward(ctx, m, kind)
	case "resources/read":
		return g.readResource(ctx, m)
	}
	return nil, &rpcError{Code: codeNoMethod, Message: "unsupported method " + m.Method}
}

// route leads to an item under its server's own name for it.
type route struct {
	session *session
	name    string
}

// list merges the lists of all servers. A name that an earlier server has gets the prefix OWNER_REPO_. A failing server does not hide the
// others.
func (g *gateway) list(ctx context.Context, method, field string) ([]object, map[string]route) {
	all, routes := []object{}, map[string]route{}
	for _, u := range g.upstreams {
		var items []object
		s, err := u.connect(ctx)
		if err == nil {
			items, err = s.list(ctx, method, field)
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "%s of %s: %v\n", method, u.name, err)
		}
		for _, item := range items {
			own, named := item["name"].(string)
			if !named {
				continue
			}
			if field == "tools" {
				completeSchema(item)
			}
			name := own
			if _, taken := routes[name]; taken {
				name = strings.ReplaceAll(strings.TrimPrefix(u.name, "github/"), "/", "_") + "_" + own
			}
			item["name"], routes[name], all = name, route{s, own}, append(all, item)
		}
	}
	return all, routes
}

// completeSchema adds the type that some servers omit for a tool without arguments. Clients would reject the tools of all servers.
func completeSchema(tool object) {
	schema, ok := tool["inputSchema"].(object)
	if !ok {
		schema = object{}
	}
	schema["type"], tool["inputSchema"] = "object", schema
}

func (s *session) list(ctx context.Context, method, field string) (all []object, err error) {
	if kind, _, _ := strings.Cut(method, "/"); s.capabilities[kind] == nil {
		return nil, nil
	}
	params := object{}
	for range maxPages {
		result, err := s.call(ctx, method, params)
		if err != nil {
			return nil, err
		}
		var page map[string]json.RawMessage
		if err := json.Unmarshal(result, &page); err != nil {
			return nil, err
		}
		var items []object
		if err := json.Unmarshal(page[field], &items); err != nil {
			return nil, err
		}
		all = append(all, items...)
		var cursor string
		if _ = json.Unmarshal(page["nextCursor"], &cursor); cursor == "" {
			break
		}
		params["cursor"] = cursor
	}
	return all, nil
}

func (g *gateway) forward(ctx context.Context, m *message, kind string) (any, error) {
	var params struct {
		Name      string          `json:"name"`
		Arguments json.RawMessage `json:"arguments,omitempty"`
	}
	if err := json.Unmarshal(m.Params, &params); err != nil {
		return nil, &rpcError{Code: codeInvalidParams, Message: err.Error()}
	}
	_, routes := g.list(ctx, kind+"/list", kind)
	to, ok := routes[params.Name]
	if !ok {
		return nil, &rpcError{Code: codeInvalidParams, Message: fmt.Sprintf("no server has %q among its %s", params.Name, kind)}
	}
	params.Name = to.name
	return to.session.call(ctx, m.Method, params)
}

// readResource tries each server, because a URI from a template is in no list.
func (g *gateway) readResource(ctx context.Context, m *message) (result any, err error) {
	err = &rpcError{Code: codeInvalidParams, Message: "no server has resources"}
	for _, u := range g.upstreams {
		if s, failed := u.connect(ctx); failed == nil && s.capabilities["resources"] != nil {
			if result, err = s.call(ctx, m.Method, m.Params); err == nil {
				break
			}
		}
	}
	return result, err
}
