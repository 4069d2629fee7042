package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// TestGeneratedDocs checks that openapi.json and the HTTP API reference match the route declarations.
// After -update, also run `npm --prefix web run types`.
func TestGeneratedDocs(t *testing.T) {
	all := allRoutes(&server.Server{})
	g := newGenerator(t)
	var doc bytes.Buffer
	enc := json.NewEncoder(&doc)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(g.document(all)); err != nil {
		t.Fatal(err)
	}
	checkGenerated(t, "v1/openapi.json", doc.String())
	checkGenerated(t, "../../../docs/reference/http-api.md", g.reference(all))
}

// object is a JSON object.
type object = map[string]any

func ref(kind, name string) object { return object{"$ref": "#/components/" + kind + "/" + name} }

// generator builds the API documents from routes, wire types and testdata/schemas.yaml.
type generator struct {
	t *testing.T
	// annotations has a description or JSON Schema keywords, by schema name and JSON field name.
	annotations map[string]object
}

// schemaKey is the key in the annotations that describes a schema rather than a field.
const schemaKey = "_"

// newGenerator loads the annotations, and fails the test for any that matches no schema or field.
func newGenerator(t *testing.T) *generator {
	t.Helper()
	g := &generator{t: t}
	text, err := os.ReadFile("testdata/schemas.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal(text, &g.annotations); err != nil {
		t.Fatal(err)
	}
	unused := maps.Clone(g.annotations)
	for typ, name := range schemaNames {
		if unused[name][schemaKey] == nil {
			t.Errorf("schema %s has no description in schemas.yaml, or two types have that name", name)
		}
		delete(unused, name)
		_, fields := g.fields(typ)
		for key := range g.annotations[name] {
			if key != schemaKey && !slices.ContainsFunc(fields, func(f field) bool { return f.name == key }) {
				t.Errorf("schemas.yaml: %s has no field %s", name, key)
			}
		}
	}
	for name := range unused {
		t.Errorf("schemas.yaml: there is no schema %s", name)
	}
	return g
}

// field is a JSON field of a wire type.
type field struct {
	name     string
	required bool
	schema   object
}

// fields returns the schema that a struct embeds, if any, and the struct's own fields in order.
// A field is required if it is always encoded.
func (g *generator) fields(typ reflect.Type) (embedded object, fields []field) {
	for f := range typ.Fields() {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && name == "" && embedded == nil:
			embedded = g.schema(f.Type)
		case !f.IsExported() || name == "-":
		case name == "":
			g.t.Errorf("%v.%s has no JSON name", typ, f.Name)
		default:
			s := g.schema(f.Type)
			switch a := g.annotations[schemaNames[typ]][name].(type) {
			case string:
				s["description"] = a
			case object:
				maps.Copy(s, a)
			}
			fields = append(fields, field{name: name, required: options == "", schema: s})
		}
	}
	return embedded, fields
}

// schema returns the JSON Schema of a Go type. For a wire type it returns a reference.
func (g *generator) schema(typ reflect.Type) object {
	if name, ok := schemaNames[typ]; ok {
		return ref("schemas", name)
	}
	switch typ {
	case nil:
		return object{"type": "string", "format": "binary"}
	case reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case reflect.TypeFor[[]byte]():
		return object{"type": "string", "contentEncoding": "base64"}
	case reflect.TypeFor[map[string]any]():
		return object{"type": "object"}
	}
	switch typ.Kind() { //nolint:exhaustive // other kinds fail the test
	case reflect.Pointer:
		return g.schema(typ.Elem())
	case reflect.Slice:
		return object{"type": "array", "items": g.schema(typ.Elem())}
	case reflect.Map:
		values := g.schema(typ.Elem())
		if typ.Elem().Kind() == reflect.Pointer && values["type"] != nil {
			values["type"] = []any{values["type"], "null"}
		}
		return object{"type": "object", "additionalProperties": values}
	case reflect.String:
		return object{"type": "string"}
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Float64:
		return object{"type": "number"}
	case reflect.Int64, reflect.Uint64:
		return object{"type": "integer", "format": "int64"}
	case reflect.Int, reflect.Int32, reflect.Uint16, reflect.Uint32:
		return object{"type": "integer"}
	}
	g.t.Errorf("%v has no schema; add it to schemaNames", typ)
	return object{}
}

// component returns the definition of a wire type's schema.
func (g *generator) component(typ reflect.Type) object {
	embedded, fields := g.fields(typ)
	properties := object{}
	var required []string
	for _, f := range fields {
		properties[f.name] = f.schema
		if f.required {
			required = append(required, f.name)
		}
	}
	out := object{"type": "object", "properties": properties}
	if required != nil {
		out["required"] = required
	}
	if embedded != nil {
		out = object{"allOf": []any{embedded, out}}
	}
	out["description"] = g.annotations[schemaNames[typ]][schemaKey]
	return out
}

// errorStatus documents an error status.
type errorStatus struct {
	name, description string
	retryAfter        bool
}

var errorStatuses = map[int]errorStatus{
	400: {name: "BadRequest", description: "The request is invalid."},
	401: {name: "Unauthorized", description: "The credentials are missing, unknown or expired."},
	403: {name: "Forbidden", description: "The caller lacks a permission."},
	404: {name: "NotFound", description: "The resource does not exist, or belongs to another project."},
	409: {name: "Conflict", description: "The request conflicts with the current state."},
	429: {name: "TooManyRequests", description: "A quota or rate limit is exceeded.", retryAfter: true},
	501: {name: "NotImplemented", description: "This version or configuration does not support the request."},
	503: {name: "ServiceUnavailable", description: "The cluster has no capacity, or a component is unreachable.", retryAfter: true},
	507: {name: "InsufficientStorage", description: "The disk is full."},
}

const (
	projectHeaderDoc = "The project of the request. Default: the key's project, or `default` for root on the server. " +
		"A user can select any project in which they have a role, and a cluster administrator any project, or `all` to read across projects. " +
		"With a session cookie, the query parameter `project` has the same effect."
	cookieDoc = "The session cookie that signing in with `cookie` sets. It is only accepted from this server's own pages, and only if no header carries a key. " +
		"Its name ends in the port if the address has one, and has the prefix `__Host-` only over TLS."
)

// inOpenAPI reports whether the OpenAPI document covers a route.
func inOpenAPI(r *httpio.Route) bool { return strings.HasPrefix(r.Path, "/v1/") }

// document returns the OpenAPI document. It is a struct so that its keys have the customary order.
func (g *generator) document(all []httpio.Route) any {
	paths, tags := map[string]object{}, []object{}
	for _, r := range all {
		if r.Summary == "" || r.Group == "" {
			g.t.Errorf("%s has no summary or no group", r.Pattern())
		}
		if !inOpenAPI(&r) {
			continue
		}
		if paths[r.Path] == nil {
			paths[r.Path] = object{}
		}
		paths[r.Path][strings.ToLower(r.Method)] = g.operation(&r)
		if len(tags) == 0 || tags[len(tags)-1]["name"] != r.Group {
			tags = append(tags, object{"name": r.Group})
		}
	}
	return struct {
		OpenAPI    string            `json:"openapi"`
		Info       object            `json:"info"`
		Security   []object          `json:"security"`
		Tags       []object          `json:"tags"`
		Paths      map[string]object `json:"paths"`
		Components object            `json:"components"`
	}{
		OpenAPI: "3.1.0",
		Info: object{
			"title": "Cloister", "version": "1", "description": "Sandboxes for untrusted code on your own hosts.",
			"license": object{"name": "Apache-2.0", "identifier": "Apache-2.0"},
		},
		Security: []object{{"key": []any{}}, {"bearer": []any{}}, {"cookie": []any{}}},
		Tags:     tags, Paths: paths, Components: g.components(),
	}
}

func (g *generator) components() object {
	schemas, responses := object{}, object{}
	for typ, name := range schemaNames {
		schemas[name] = g.component(typ)
	}
	for _, e := range errorStatuses {
		response := object{"description": e.description, "content": g.content(httpio.JSONBody[client.ErrorResponse]())}
		if e.retryAfter {
			response["headers"] = g.headers(httpio.HeaderParam[int]("Retry-After", "Seconds to wait before a retry."))
		}
		responses[e.name] = response
	}
	return object{
		"schemas": schemas, "responses": responses,
		// Code generators have one namespace for all components, so this must not be called Project.
		"parameters": object{"ProjectHeader": g.parameter(httpio.HeaderParam[string](client.ProjectHeader, projectHeaderDoc))},
		"securitySchemes": object{
			"key":    object{"type": "apiKey", "in": "header", "name": "X-API-KEY"},
			"bearer": object{"type": "http", "scheme": "bearer"},
			"cookie": object{"type": "apiKey", "in": "cookie", "name": "__Host-cloister", "description": cookieDoc},
		},
	}
}

func (g *generator) operation(r *httpio.Route) object {
	out := object{"operationId": r.ID, "summary": r.Summary, "tags": []string{r.Group}, "responses": g.responses(r)}
	if r.Description != "" {
		out["description"] = r.Description
	}
	if r.Permission == rbac.Public {
		out["security"] = []any{}
	}
	var params []object
	for _, p := range r.Params {
		params = append(params, g.parameter(p))
	}
	if selectsProject(r) {
		params = append(params, ref("parameters", "ProjectHeader"))
	}
	if params != nil {
		out["parameters"] = params
	}
	if r.Request.ContentType != "" {
		out["requestBody"] = object{"required": !r.Request.Optional, "content": g.content(r.Request)}
	}
	return out
}

// selectsProject reports whether the project header affects a route.
func selectsProject(r *httpio.Route) bool {
	return !r.Permission.AboutCluster() && r.Permission != rbac.Public && r.Path != "/v1/openapi.json" &&
		(r.Permission != rbac.Self || actionOf(r.Pattern(), r.Permission) == rbac.Action{Verb: "create", Resource: "keys"})
}

// errorsOf returns a route's error statuses, including the implied ones, in order.
func errorsOf(r *httpio.Route) []int {
	all := append([]int{http.StatusUnauthorized}, r.Errors...)
	if r.Permission != rbac.Public {
		all = append(all, http.StatusForbidden)
	}
	slices.Sort(all)
	return all
}

func (g *generator) responses(r *httpio.Route) object {
	if len(r.Responses) == 0 {
		g.t.Errorf("%s declares no response", r.Pattern())
	}
	out := object{}
	for _, s := range r.Responses {
		response := object{"description": http.StatusText(s.Status)}
		if s.Body.ContentType != "" {
			response["content"] = g.content(s.Body)
		}
		if len(r.ResponseHeaders) > 0 {
			response["headers"] = g.headers(r.ResponseHeaders...)
		}
		out[strconv.Itoa(s.Status)] = response
	}
	for _, status := range errorsOf(r) {
		e, known := errorStatuses[status]
		if !known {
			g.t.Errorf("%s: add %d to errorStatuses", r.Pattern(), status)
		}
		out[strconv.Itoa(status)] = ref("responses", e.name)
	}
	return out
}

func (g *generator) content(b httpio.Body) object {
	return object{b.ContentType: object{"schema": g.schema(b.Type)}}
}

func (g *generator) headers(all ...httpio.Param) object {
	out := object{}
	for _, h := range all {
		out[h.Name] = object{"description": h.Description, "schema": g.paramSchema(h)}
	}
	return out
}

func (g *generator) parameter(p httpio.Param) object {
	out := object{"name": p.Name, "in": p.In, "description": p.Description, "schema": g.paramSchema(p)}
	if p.Required {
		out["required"] = true
	}
	return out
}

func (g *generator) paramSchema(p httpio.Param) object {
	s := g.schema(p.Type)
	for _, value := range p.Enum {
		values, _ := s["enum"].([]any)
		s["enum"] = append(values, value)
	}
	if p.Max != 0 {
		s["maximum"] = p.Max
	}
	if r := p.Range; r != nil {
		s["minimum"], s["maximum"], s["default"] = r.Min, r.Max, r.Default
	}
	return s
}

// sortedTypes returns the wire types in order of their schema names.
func sortedTypes() []reflect.Type {
	return slices.SortedFunc(maps.Keys(schemaNames), func(a, b reflect.Type) int { return cmp.Compare(schemaNames[a], schemaNames[b]) })
}
