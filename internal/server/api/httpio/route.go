package httpio

import (
	"net/http"
	"reflect"

	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// Handler serves one request. It either writes a response and returns nil, or writes nothing and returns an error.
type Handler func(w http.ResponseWriter, r *http.Request) error

// Route declares one operation of the API. Package api authorizes requests by it, and a test in that package generates
// openapi.json and the HTTP API reference from it.
type Route struct {
	// Method and Path have the syntax of http.ServeMux.
	Method string
	Path   string
	Handle Handler

	// Permission is what the caller needs. It is mandatory: use rbac.Public for a route without authentication.
	Permission rbac.Permissions
	// AlsoRequires is a second grant, for a route that both reads an existing resource and creates a copy.
	AlsoRequires rbac.Action
	Flags        Flags

	// The remaining fields are documentation and do not affect requests. Routes outside /v1 set only Group, Summary, Request and
	// their numeric Params. A numeric field of such a Request states its limit in the struct tag "maximum".

	Group           string // the section of the reference, and the OpenAPI tag
	ID              string // the OpenAPI operation ID
	Summary         string
	Description     string
	Params          []Param
	Request         Body
	Responses       []Response
	ResponseHeaders []Param
	// Errors lists the error statuses. 401 is implied, and so is 403 unless the route is public.
	Errors []int
}

// Pattern returns the route's http.ServeMux pattern.
func (r *Route) Pattern() string { return r.Method + " " + r.Path }

// Has reports whether the route has any of the flags.
func (r *Route) Has(f Flags) bool { return r.Flags&f != 0 }

// Group sets the Group of all routes and returns them.
func Group(name string, routes []Route) []Route {
	for i := range routes {
		routes[i].Group = name
	}
	return routes
}

// Flags change how a route is authenticated, authorized and audited.
type Flags uint16

const (
	// ReadOnly marks a POST that changes nothing. Like a GET, it is not audited and skips the authorization hook.
	ReadOnly Flags = 1 << iota
	// Interactive marks a GET that opens a connection for input, or exports data in bulk. It is audited and authorized like a write.
	Interactive
	// Streams marks a write whose body can take arbitrarily long. Like a GET, it is canceled when the caller loses access.
	Streams
	// VolumeToken means that a volume token authenticates the route instead of an API key.
	VolumeToken
	// UploadLink means that a signed URL authenticates the route instead of an API key.
	UploadLink
	// BodyToken marks a public route that succeeds only with a valid token in its body. A success is not audited as anonymous.
	BodyToken
	// Ticket means that the route also accepts a ticket in its query.
	Ticket
	// VMCredential means that the route also accepts a credential of the VM that {id} names.
	VMCredential
	// ForProject marks a route about the cluster for which an administrator may select a project.
	ForProject
	// ParticipantWorkshop means that the route also accepts the token of a participant of the workshop that {id} names.
	ParticipantWorkshop
	// ParticipantGuest means that the route also accepts the token of the participant whose sandbox or VM {id} names.
	ParticipantGuest
	// OwnProjectQuery means that the handler reads the query parameter "project" itself, so it does not select a cookie session's project.
	OwnProjectQuery
	// Waits marks a write that can wait in a queue. It is canceled when the caller loses access.
	Waits
)

// Param documents a path, query or header parameter.
type Param struct {
	In, Name, Description string
	Type                  reflect.Type
	Required              bool
	Enum                  []string
	Range                 *Range
	// Max is the limit of an integer parameter without a Range.
	Max int64
}

// Range is the limits and the default of an integer parameter.
type Range struct{ Min, Max, Default int64 }

// PathParam documents a wildcard of the path.
func PathParam(name, description string) Param {
	return Param{In: "path", Name: name, Description: description, Type: reflect.TypeFor[string](), Required: true}
}

// QueryParam documents an optional query parameter of type T.
func QueryParam[T any](name, description string) Param {
	return Param{In: "query", Name: name, Description: description, Type: reflect.TypeFor[T]()}
}

// HeaderParam documents an optional header of type T.
func HeaderParam[T any](name, description string) Param {
	return Param{In: "header", Name: name, Description: description, Type: reflect.TypeFor[T]()}
}

// Require returns p as a required parameter.
func (p Param) Require() Param {
	p.Required = true
	return p
}

// OneOf returns p restricted to the given values.
func (p Param) OneOf(values ...string) Param {
	p.Enum = values
	return p
}

// Between returns p restricted to a range, with a default.
func (p Param) Between(minimum, maximum, byDefault int64) Param {
	p.Range = &Range{Min: minimum, Max: maximum, Default: byDefault}
	return p
}

// AtMost returns p with a maximum.
func (p Param) AtMost(maximum int64) Param {
	p.Max = maximum
	return p
}

// Body documents a request or response body. The zero value means that there is none.
type Body struct {
	ContentType string
	// Type is the Go type that the body encodes, or nil for raw bytes.
	Type     reflect.Type
	Optional bool
}

// JSONBody documents a required JSON body of type T.
func JSONBody[T any]() Body { return Body{ContentType: "application/json", Type: reflect.TypeFor[T]()} }

// RawBody documents a required body of raw bytes.
func RawBody() Body { return Body{ContentType: "application/octet-stream"} }

// OrEmpty returns b as a body that the client may omit.
func (b Body) OrEmpty() Body {
	b.Optional = true
	return b
}

// Response documents a successful response.
type Response struct {
	Status int
	Body   Body
}

// OK documents status 200 with a JSON body of type T.
func OK[T any]() []Response { return []Response{{http.StatusOK, JSONBody[T]()}} }

// Created documents status 201 with a JSON body of type T.
func Created[T any]() []Response { return []Response{{http.StatusCreated, JSONBody[T]()}} }

// Accepted documents status 202 with a JSON body of type T.
func Accepted[T any]() []Response { return []Response{{http.StatusAccepted, JSONBody[T]()}} }

// NoContent documents status 204.
func NoContent() []Response { return []Response{{Status: http.StatusNoContent}} }

// WebSocket documents an upgrade to a WebSocket.
func WebSocket() []Response { return []Response{{Status: http.StatusSwitchingProtocols}} }

// Raw documents status 200 with a body of raw bytes.
func Raw(contentType string) []Response {
	return []Response{{http.StatusOK, Body{ContentType: contentType}}}
}

// Stream documents status 200 with a stream of values of type T.
func Stream[T any](contentType string) []Response {
	return []Response{{http.StatusOK, Body{ContentType: contentType, Type: reflect.TypeFor[T]()}}}
}
