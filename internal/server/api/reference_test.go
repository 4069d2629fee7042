package api

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// referenceIntro is the start of the reference. It has ' for backticks.
const referenceIntro = `# HTTP API

Generated from the route declarations by 'go test ./internal/server/api -update'. Do not edit.

The server has its own API below '/v1' and an [E2B-compatible API](#e2b-compatible-routes) on the same port.
'GET /v1/openapi.json' returns the '/v1' API as an OpenAPI 3.1 document. Bodies are JSON unless noted, and times are in RFC 3339 format.
A number above its maximum gets status 400. Settings and nodes can have lower [limits](limits.md): for example, 'max-timeout' limits each timeout of a sandbox.

%s

## Authentication

Send an API key or a session token in the header 'X-API-KEY', or as 'Authorization: Bearer TOKEN'. The console uses a session cookie instead.

'''sh
curl -H "X-API-KEY: $E2B_API_KEY" "$E2B_API_URL/v1/sandboxes"
'''

The header 'X-Cloister-Project' selects the project of a request. The default is the project of the key.
Users can select any project in which they have a role. Cluster administrators can select any project, or 'all' to read across projects.

Each route requires one of the permissions below. A grant such as 'create:sandboxes' allows the routes that list it, without a role.
Keys have cluster permissions only if they belong to the project 'default'. A key that a user owns has at most the permissions of that user.

| Permission | User roles | Lowest key role |
|---|---|---|
| 'public' | no authentication | no authentication |
| 'authenticated' | any | any |
| 'session' | any signed-in user | not available to keys |
`

const referenceErrors = `
## Errors

An error response has an [Error](#error) body, such as '{"code": 404, "message": "..."}'. Every response has the header 'X-Request-Id', which identifies the request in the server log.
'Should-Retry' tells clients whether a retry is safe and useful, and 'Retry-After' how many seconds to wait.

| Status | Meaning |
|---|---|
`

// otherStatuses can occur on many routes, so no route lists them.
var otherStatuses = map[int]string{
	408: "The request body did not arrive in time.",
	413: "The request body is too large.",
	422: "The outcome of the first request with this idempotency key is unknown.",
	500: "Internal error. The server log has the details.",
	504: "The outcome is unknown. Check the resource before a retry.",
}

// markdown builds a Markdown page.
type markdown struct{ strings.Builder }

func (m *markdown) printf(format string, args ...any) { _, _ = fmt.Fprintf(m, format, args...) }

// row writes a table row.
func (m *markdown) row(cells ...string) {
	for _, c := range cells {
		m.printf("| %s ", strings.ReplaceAll(c, "|", `\|`))
	}
	m.printf("|\n")
}

// table starts a table.
func (m *markdown) table(headings ...string) {
	m.printf("\n")
	m.row(headings...)
	m.printf("%s|\n", strings.Repeat("|---", len(headings)))
}

func code(v any) string { return fmt.Sprintf("`%v`", v) }

func anchor(heading string) string {
	return fmt.Sprintf("[%s](#%s)", heading, strings.ReplaceAll(strings.ToLower(strings.ReplaceAll(heading, ",", "")), " ", "-"))
}

func join[T any](values []T, format func(T) string) string {
	var out []string
	for _, v := range values {
		out = append(out, format(v))
	}
	return strings.Join(out, ", ")
}

// reference returns the page docs/reference/http-api.md.
func (g *generator) reference(all []httpio.Route) string {
	var groups []string
	for _, r := range all {
		groups = append(groups, r.Group)
	}
	m := &markdown{}
	m.intro(append(slices.Compact(groups), "Types"))
	for i, r := range all {
		if i == 0 || all[i-1].Group != r.Group {
			m.printf("\n## %s\n", r.Group)
			if !inOpenAPI(&r) {
				m.table("Route", "Permission", "Description")
			}
		}
		if inOpenAPI(&r) {
			g.writeOperation(m, &r)
		} else {
			m.row(code(r.Pattern()), permissionText(&r), r.Summary+g.maximumsText(&r))
		}
	}
	m.printf("\n## Types\n\nA required field is always present in responses. Other fields may be absent when they are empty or zero.\n")
	g.writeTypes(m)
	return m.String()
}

func (m *markdown) intro(sections []string) {
	m.printf(strings.ReplaceAll(referenceIntro, "'", "`"), "Contents: "+join(sections, anchor)+".")
	for _, p := range []rbac.Permissions{rbac.ViewStatus, rbac.ViewProject, rbac.UseProject, rbac.AdminProject, rbac.ViewCluster, rbac.OperateCluster, rbac.AdminCluster} {
		roles := strings.ReplaceAll(strings.Trim(fmt.Sprint(p.UserRoles()), "[]"), " ", ", ")
		m.row(code(permissionNames[p]), roles, string(p.KeyRole()))
	}
	m.WriteString(strings.ReplaceAll(referenceErrors, "'", "`"))
	statuses := maps.Clone(otherStatuses)
	for status, e := range errorStatuses {
		statuses[status] = e.description
	}
	for _, status := range slices.Sorted(maps.Keys(statuses)) {
		m.row(strconv.Itoa(status), statuses[status])
	}
}

// permissionText lists everything that authorizes a route.
func permissionText(r *httpio.Route) string {
	switch {
	case r.Has(httpio.VolumeToken):
		return "volume token"
	case r.Has(httpio.UploadLink):
		return "signed link"
	}
	ways := []string{code(permissionNames[r.Permission])}
	if act := actionOf(r.Pattern(), r.Permission); r.Permission&(rbac.ViewProject|rbac.UseProject|rbac.AdminProject) != 0 && act.Grantable() {
		grant := "grant " + code(act)
		if r.AlsoRequires != (rbac.Action{}) {
			grant += " with " + code(r.AlsoRequires)
		}
		ways = append(ways, grant)
	}
	if r.Has(httpio.VMCredential) {
		ways = append(ways, "a VM credential")
	}
	if r.Has(httpio.Ticket) {
		ways = append(ways, "a ticket")
	}
	if r.Has(httpio.ParticipantWorkshop | httpio.ParticipantGuest) {
		ways = append(ways, "a workshop participant's token")
	}
	return strings.Join(ways, " or ")
}

func (g *generator) writeOperation(m *markdown, r *httpio.Route) {
	m.printf("\n### %s\n\n%s\n\n", code(r.Pattern()), strings.TrimSpace(r.Summary+" "+r.Description))
	m.printf("- Permission: %s\n", permissionText(r))
	switch {
	case r.Request.Optional:
		m.printf("- Request: %s (optional)\n", g.bodyText(r.Request))
	case r.Request.ContentType != "":
		m.printf("- Request: %s\n", g.bodyText(r.Request))
	}
	m.printf("- Response: %s\n", join(r.Responses, func(s httpio.Response) string {
		return strings.TrimSpace(strconv.Itoa(s.Status) + " " + g.bodyText(s.Body))
	}))
	for _, h := range r.ResponseHeaders {
		m.printf("- Response header %s: %s\n", code(h.Name), h.Description)
	}
	m.printf("- Errors: %s\n", join(errorsOf(r), strconv.Itoa))
	if len(r.Params) > 0 {
		m.table("Parameter", "In", "Type", "Description")
	}
	for _, p := range r.Params {
		s := g.paramSchema(p)
		s["description"] = p.Description
		m.row(code(p.Name), p.In, typeText(s, p.Required && p.In != "path"), schemaText(s))
	}
}

func (g *generator) bodyText(b httpio.Body) string {
	switch b.ContentType {
	case "":
		return ""
	case "application/json":
		return typeText(g.schema(b.Type), false)
	}
	if name, ok := schemaNames[b.Type]; ok {
		return code(b.ContentType) + " of " + anchor(name)
	}
	return code(b.ContentType)
}

func (g *generator) writeTypes(m *markdown) {
	for _, typ := range sortedTypes() {
		name := schemaNames[typ]
		m.printf("\n### %s\n\n%s", name, g.annotations[name][schemaKey])
		embedded, fields := g.fields(typ)
		if embedded != nil {
			m.printf(" It also has all fields of %s.", typeText(embedded, false))
		}
		m.printf("\n")
		m.table("Field", "Type", "Description")
		for _, f := range fields {
			m.row(code(f.name), typeText(f.schema, f.required), schemaText(f.schema))
		}
	}
}

// typeText names the type of a schema.
func typeText(s object, required bool) string {
	if required {
		return typeText(s, false) + ", required"
	}
	if to, ok := s["$ref"].(string); ok {
		return anchor(path.Base(to))
	}
	if items, ok := s["items"].(object); ok {
		return "array of " + typeText(items, false)
	}
	if values, ok := s["additionalProperties"].(object); ok {
		return "map of " + typeText(values, false)
	}
	if either, ok := s["type"].([]any); ok {
		return fmt.Sprintf("%v or %v", either...)
	}
	switch {
	case s["format"] == "date-time":
		return "time"
	case s["contentEncoding"] == "base64":
		return "base64 string"
	}
	return fmt.Sprint(s["type"])
}

// schemaText returns the description of a schema, followed by its constraints.
func schemaText(s object) string {
	description, _ := s["description"].(string)
	parts := []string{description}
	if values, ok := s["additionalProperties"].(object); ok {
		s = values
	}
	if values, ok := s["enum"].([]any); ok {
		parts = append(parts, "Values: "+strings.ReplaceAll(join(values, code), "``", `""`)+".")
	}
	for _, k := range [][2]string{
		{"pattern", "Pattern"},
		{"minLength", "Minimum length"},
		{"maxLength", "Maximum length"},
		{"maxItems", "Maximum items"},
		{"minimum", "Minimum"},
		{"maximum", "Maximum"},
		{requestMaximum, "Maximum in a request"},
		{"default", "Default"},
	} {
		if v, ok := s[k[0]]; ok {
			parts = append(parts, fmt.Sprintf("%s: %s.", k[1], code(v)))
		}
	}
	return strings.TrimSpace(strings.Join(parts, " "))
}
