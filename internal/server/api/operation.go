package api

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"
	"runtime/debug"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

// operation is the state of one request in flight.
type operation struct {
	edge    *edge
	request *http.Request
	w       *statusWriter
	pattern string // empty if no route matches
	route   *route
	id      string
	start   time.Time
	// key is the caller's key, and permissions is what it may currently do. caller is the part that handlers see.
	key         apikeys.Key
	permissions rbac.Permissions
	caller      httpio.Caller
	// credential is the VM credential that the request used instead of a key, or nil.
	credential *vms.Access
	// ticket is the ticket that the request redeemed; nil for none.
	ticket *ticket
	// project is the project that the request applies to.
	project types.Project
	err     error
	// recorded means that the audit log has the request.
	recorded bool
}

type operationKey struct{}

func operationOf(r *http.Request) *operation {
	op, _ := r.Context().Value(operationKey{}).(*operation) // set by newOperation
	return op
}

var requestIDForm = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

func (e *edge) newOperation(w http.ResponseWriter, r *http.Request, pattern string) *operation {
	op := &operation{edge: e, pattern: pattern, route: e.routeOf(pattern), start: time.Now()}
	op.w = &statusWriter{ResponseWriter: w, op: op}
	if op.id = r.Header.Get(httpio.RequestIDHeader); !requestIDForm.MatchString(op.id) {
		op.id = newRequestID()
	}
	w.Header().Set(httpio.RequestIDHeader, op.id)
	op.request = r.WithContext(httpio.WithCaller(context.WithValue(r.Context(), operationKey{}, op), &op.caller))
	e.metrics.inFlight.Inc()
	return op
}

func newRequestID() string {
	var raw [8]byte
	_, _ = rand.Read(raw[:]) // never returns an error
	return hex.EncodeToString(raw[:])
}

// fail records an error, and writes it unless the response has started.
func (op *operation) fail(err error) {
	op.err = err
	if op.w.status == 0 {
		httpio.Fail(op.w, err)
	}
}

// end recovers from a panic, then updates the metrics, the log, the audit log and watchers. It must be deferred.
func (op *operation) end() {
	if p := recover(); p != nil {
		if p == http.ErrAbortHandler { //nolint:errorlint // a sentinel panic value, never wrapped
			op.edge.metrics.inFlight.Dec()
			op.record()
			panic(p)
		}
		op.fail(fmt.Errorf("panic: %v\n%s", p, debug.Stack()))
	}
	if op.w.status == 0 {
		op.w.WriteHeader(http.StatusOK)
	}
	op.edge.metrics.inFlight.Dec()
	op.edge.metrics.observe(op)
	op.log()
	op.record()
	op.notifyWatchers()
}

// notifyWatchers notifies watchers after a successful write.
func (op *operation) notifyWatchers() {
	if op.w.status >= http.StatusBadRequest || op.reads() {
		return
	}
	op.edge.server.Watch.Changed(op.route.action.Resource, op.project)
	if op.edge.audit != nil {
		op.edge.server.Watch.Changed("audit", op.project)
	}
}

func (op *operation) log() {
	level := slog.LevelDebug
	switch {
	case op.w.status >= http.StatusInternalServerError && httpio.Status(op.err) == http.StatusInternalServerError:
		level = slog.LevelError
	case op.request.Method != http.MethodGet && op.w.status < http.StatusBadRequest, op.denied():
		level = slog.LevelInfo
	}
	ctx := op.request.Context()
	if !op.edge.log.Enabled(ctx, level) {
		return
	}
	attrs := []slog.Attr{
		slog.String("op", op.name()), slog.Int("status", op.w.status), slog.Duration("took", time.Since(op.start)),
		slog.String("request_id", op.id), slog.String("key_id", op.caller.KeyID),
	}
	if op.denied() {
		attrs = append(attrs, slog.String("client", op.request.RemoteAddr))
	}
	if id := cmp.Or(op.caller.Created, op.request.PathValue("id")); id != "" {
		attrs = append(attrs, slog.String("id", id))
	}
	if op.err != nil {
		attrs = append(attrs, slog.String("err", op.err.Error()))
	}
	op.edge.log.LogAttrs(ctx, level, "request served", attrs...)
}

// denied reports whether authentication or authorization failed.
func (op *operation) denied() bool {
	return op.w.status == http.StatusUnauthorized || op.w.status == http.StatusForbidden
}

// name returns the operation's name for logs and metrics. The names are a closed set.
func (op *operation) name() string {
	if op.pattern == "" {
		return "unmatched"
	}
	return op.pattern
}

// statusWriter records the response status.
type statusWriter struct {
	http.ResponseWriter
	op     *operation
	status int
}

// bufferedBytes is the size up to which net/http sends no response before the handler has returned.
const bufferedBytes = 2048

func (w *statusWriter) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
	}
	if status == http.StatusSwitchingProtocols {
		w.op.record() // the connection may stay open for days, or until a crash
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *statusWriter) Write(p []byte) (int, error) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	if len(p) > bufferedBytes && w.Header().Get("Content-Length") != "" {
		w.op.record() // the client is about to have the whole response
	}
	return w.ResponseWriter.Write(p)
}

// Unwrap lets http.ResponseController reach the connection.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func statusText(status int) string { return strconv.Itoa(status) }
