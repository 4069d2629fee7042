package proxy

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"strconv"
	"strings"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// cause classifies failures for metrics and logs.
type cause string

const (
	causeBadRequest    cause = "bad_request"
	causeNotFound      cause = "not_found"
	causeNotRunning    cause = "not_running"
	causeTransitioning cause = "transitioning"
	causeInternalRoute cause = "internal_route"
	causeDenied        cause = "denied"
	causePortClosed    cause = "port_closed"
	causeTooMany       cause = "too_many"
	causeExhausted     cause = "exhausted"
	causeEnded         cause = "ended"
	causeGuest         cause = "guest"
	causeUnreachable   cause = "unreachable"
	causeTimeout       cause = "timeout"
	causeClientGone    cause = "client_gone"
	causeShutdown      cause = "shutdown"
)

// statusClientGone marks a request whose client has disconnected. It is counted but never sent.
const statusClientGone = 499

// failure is a response that the proxy generates instead of the guest. The E2B SDKs interpret 502 as "the sandbox is not running", so
// temporary conditions use 409, 429, 503 or 504.
type failure struct {
	status  int
	cause   cause
	id      types.SandboxID
	port    uint16
	message string // human-readable; SDKs display it
	title   string // of the HTML page; defaults to the status text
	// location turns the response into a redirect.
	location string
	// streamCode, if set, answers a Connect stream with an end-of-stream error, because its clients ignore the body of an error status.
	streamCode connect.Code
	err        error // for the log
}

func badRequest(err error) *failure {
	return &failure{status: http.StatusBadRequest, cause: causeBadRequest, message: err.Error()}
}

func blockedRoute(t target) *failure {
	return &failure{
		status: http.StatusNotFound, cause: causeInternalRoute, id: t.id, port: t.port,
		message: "This route is internal to the cluster and cannot be reached through the proxy",
	}
}

func slashMissing(t target, query string) *failure {
	location := t.prefix + "/"
	if query != "" {
		location += "?" + query
	}
	return &failure{status: http.StatusTemporaryRedirect, id: t.id, port: t.port, location: location, message: "See " + location}
}

func notFound(t target, err error) *failure {
	return &failure{status: http.StatusBadGateway, cause: causeNotFound, id: t.id, port: t.port, title: "Sandbox Not Found", message: messageNotFound, err: err}
}

// portClosed's message and title are asserted by the SDK's own tests.
func portClosed(t target, err error) *failure {
	return &failure{
		status: http.StatusBadGateway, cause: causePortClosed, id: t.id, port: t.port, title: "Closed Port Error",
		message: "The sandbox is running but port is not open", err: err,
	}
}

// unrouted returns the failure for a router error.
func unrouted(ctx context.Context, t target, err error) *failure {
	switch {
	case errors.Is(err, errdefs.ErrNotFound):
		return notFound(t, err)
	case errors.Is(err, errdefs.ErrInvalid):
		return badRequest(err)
	case ctx.Err() != nil:
		return clientGone(t, err)
	}
	return unreachable(t, err)
}

func unreachable(t target, err error) *failure {
	return &failure{
		status: http.StatusServiceUnavailable, cause: causeUnreachable, id: t.id, port: t.port,
		message: "The sandbox cannot be reached now. Try again in a moment.", err: err,
	}
}

func tooMany(t target) *failure {
	return &failure{
		status: http.StatusTooManyRequests, cause: causeTooMany, id: t.id, port: t.port,
		message: "The sandbox has too many open requests. Try again when some have finished.",
	}
}

// overdue returns the failure for a sandbox that did not start running within the wait timeout.
func overdue(t target, r types.Route, err error) *failure {
	return &failure{
		status: http.StatusServiceUnavailable, cause: causeTransitioning, id: t.id, port: t.port, title: "Sandbox In Transition",
		message: fmt.Sprintf("The sandbox is still %s. Try again in a moment.", r.Condition()), streamCode: connect.CodeUnavailable, err: err,
	}
}

// notResumed returns the failure for a rejected resume. The reason may name the sandbox's files, so only the agent's clients get it.
func notResumed(t target, err error) *failure {
	message := "The sandbox cannot be resumed"
	if t.port == GuestAgentPort {
		message += ": " + err.Error()
	}
	return &failure{status: http.StatusConflict, cause: causeNotRunning, id: t.id, port: t.port, title: "Not Resumed", message: message, err: err}
}

// noCapacity returns the failure for a paused sandbox that no node has capacity to resume.
func noCapacity(t target, err error) *failure {
	return &failure{
		status: http.StatusServiceUnavailable, cause: causeExhausted, id: t.id, port: t.port, title: "No Capacity",
		message: "The sandbox is paused, and the cluster has no capacity to resume it. Try again in a moment.", err: err,
	}
}

func shuttingDown(t target, err error) *failure {
	return &failure{
		status: http.StatusServiceUnavailable, cause: causeShutdown, id: t.id, port: t.port,
		message: "The proxy is shutting down. Try again in a moment.", err: err,
	}
}

func clientGone(t target, err error) *failure {
	return &failure{status: statusClientGone, cause: causeClientGone, id: t.id, port: t.port, err: err}
}

// notServing returns the failure for a sandbox's state, or nil if it accepts requests.
func notServing(t target, r types.Route) *failure {
	f := &failure{status: http.StatusBadGateway, cause: causeNotRunning, id: t.id, port: t.port, title: "Sandbox Not Running"}
	switch outlook := r.Outlook(); {
	case r.Frozen():
		f.status, f.cause, f.title = http.StatusServiceUnavailable, causeExhausted, "Sandbox Frozen"
		f.streamCode = connect.CodeFailedPrecondition
		f.message = "The sandbox is " + r.Reason + ". It continues when the node has enough."
	case outlook == types.OutlookRunning:
		return nil
	case outlook == types.OutlookChanging:
		f.status, f.cause, f.title = http.StatusConflict, causeTransitioning, "Sandbox In Transition"
		f.message = "The sandbox is still transitioning. Try again in a moment."
	case outlook == types.OutlookInterrupted:
		return overdue(t, r, nil)
	case outlook == types.OutlookUnreachable:
		if f = unreachable(t, nil); r.Cause != "" {
			f.streamCode = connect.CodeUnavailable
			f.message = withReason("The sandbox cannot be reached now, but may return. It is "+r.Condition(), r.Reason)
		}
	case r.State == types.StateDeleted:
		return notFound(t, nil)
	case r.State == types.StateFailed:
		f.message = notFoundSince("it failed", r.Reason)
	case r.State == types.StateLost:
		f.message = notFoundSince("it was lost", r.Reason)
	default:
		f.message = notFoundSince("it is "+string(r.State), r.Reason)
	}
	return f
}

// interrupted returns the failure for a request that got no response from a sandbox that still exists.
func interrupted(t target, why string, err error) *failure {
	return &failure{
		status: http.StatusServiceUnavailable, cause: causeTransitioning, id: t.id, port: t.port, title: "Request Interrupted",
		message: "The request was interrupted, and may have taken effect: " + why + ".", streamCode: connect.CodeUnavailable, err: err,
	}
}

// messageNotFound is part of every response for a sandbox whose outlook is final, and of no other. The E2B SDKs match it to decide whether
// to resume the sandbox or create another.
const messageNotFound = "The sandbox was not found"

// notFoundSince returns messageNotFound with an explanation. The reason may be empty.
func notFoundSince(what, reason string) string { return withReason(messageNotFound+": "+what, reason) }

func withReason(message, reason string) string {
	if reason == "" {
		return message
	}
	return message + ": " + reason
}

// wireFailure is the JSON body that the E2B SDKs parse.
type wireFailure struct {
	SandboxID string `json:"sandboxId"`
	Message   string `json:"message"`
	Port      uint16 `json:"port,omitempty"`
	Code      int    `json:"code"`
}

//go:embed failure.html
var failurePage string

//nolint:gochecknoglobals // parsed once, never written
var failureTemplate = template.Must(template.New("failure").Parse(failurePage))

// write sends the failure as JSON, or as an HTML page to a browser. A CORS preflight succeeds instead, so that the script can send the real
// request and read the error.
func (f *failure) write(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Access-Control-Allow-Origin", "*")
	h.Set("Cache-Control", "no-store")
	if preflight(r) {
		h.Set("Access-Control-Allow-Methods", "*")
		h.Set("Access-Control-Allow-Headers", orAny(r.Header.Get("Access-Control-Request-Headers")))
		h.Set("Access-Control-Max-Age", "600")
		w.WriteHeader(http.StatusNoContent)
		return
	}
	if f.endsStream(r.Header) {
		h.Set("Content-Type", r.Header.Get("Content-Type"))
		_, _ = w.Write(endOfStream(f.streamCode, f.message)) // a disconnected client needs no response
		return
	}
	if f.location != "" {
		h.Set("Location", f.location)
	}
	if f.status == http.StatusConflict && f.cause != causeNotRunning || f.status == http.StatusTooManyRequests || f.status == http.StatusServiceUnavailable {
		h.Set("Retry-After", "1")
	}
	body, contentType := f.body(r)
	h.Set("Content-Type", contentType)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors *")
	h.Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(f.status)
	_, _ = w.Write(body) //nolint:gosec // escaped by the template or by JSON; a disconnected client needs no response
}

// endsStream reports whether the failure is sent within a Connect stream. A client that continues its own calls needs the status 503.
func (f *failure) endsStream(h http.Header) bool {
	kind, repeats := h.Get("Content-Type"), f.streamCode == connect.CodeUnavailable && h.Get(resume.CallHeader) != ""
	return f.streamCode != 0 && !repeats && (kind == "application/connect+json" || kind == "application/connect+proto")
}

// endOfStream returns the last message of a failed Connect stream. See https://connectrpc.com/docs/protocol#error-end-stream.
func endOfStream(code connect.Code, message string) []byte {
	const endFlag = 2
	raw, _ := json.Marshal(map[string]map[string]string{"error": {"code": code.String(), "message": message}}) // strings never fail
	return append(binary.BigEndian.AppendUint32([]byte{endFlag}, uint32(len(raw))), raw...)                    //nolint:gosec // a short text
}

func orAny(headers string) string {
	if headers == "" {
		return "*"
	}
	return headers
}

// body returns the response body and its content type.
func (f *failure) body(r *http.Request) ([]byte, string) {
	if f.status >= http.StatusBadRequest && navigates(r.Header) {
		var page bytes.Buffer
		if err := failureTemplate.Execute(&page, f.page(r.Host)); err == nil {
			return page.Bytes(), "text/html; charset=utf-8"
		}
	}
	wire := wireFailure{SandboxID: string(f.id), Message: f.message, Code: f.status}
	if f.cause == causePortClosed {
		wire.Port = f.port
	}
	body, err := json.Marshal(wire)
	if err != nil { // cannot happen: strings and numbers always encode
		body = []byte(`{"message":"internal error","code":500}`)
	}
	return body, "application/json; charset=utf-8"
}

// page is the data for failure.html.
type page struct {
	Title, Message, Host, SandboxID string
	Port                            uint16
	Status                          int
	PortClosed                      bool
}

func (f *failure) page(host string) page {
	title := f.title
	if title == "" {
		title = http.StatusText(f.status)
	}
	return page{
		Title: title, Message: f.message, Host: host, SandboxID: string(f.id),
		Port: f.port, Status: f.status, PortClosed: f.cause == causePortClosed,
	}
}

// preflight reports whether r is a CORS preflight request.
func preflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Access-Control-Request-Method") != ""
}

// navigates reports whether a request is a browser navigation rather than an API call. Without an explicit header, a browser's User-Agent
// counts unless another header marks a script's request.
func navigates(h fields) bool {
	if mode := h.Get("Sec-Fetch-Mode"); mode == "navigate" {
		return true
	}
	accept := h.Get("Accept")
	if strings.Contains(accept, "text/html") {
		return true
	}
	if h.Get("Origin") != "" || h.Get("Sec-Fetch-Site") != "" || h.Get("Upgrade") != "" || h.Get("X-Access-Token") != "" || h.Get("Connect-Protocol-Version") != "" {
		return false
	}
	return strings.HasPrefix(h.Get("User-Agent"), "Mozilla/") && (accept == "" || strings.Contains(accept, "*/*"))
}
