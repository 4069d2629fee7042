package api

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/audit"
)

// record adds a write or a denied request to the audit log, once.
func (op *operation) record() {
	if op.edge.audit == nil || op.recorded || op.reads() && !op.denied() {
		return
	}
	op.recorded = true
	r := audit.Record{
		Time: time.Now().UTC(), Key: op.key.ID, KeyName: op.key.Name, KeyProject: op.key.Project, Role: op.key.Role, User: cmp.Or(op.key.User.Name, op.caller.User.Name), Project: op.project,
		Client: op.request.RemoteAddr, Operation: op.name(), On: op.target(), Made: op.caller.Created, RequestID: op.id, Status: op.w.status,
	}
	r.Anonymous = r.Key == "" && r.User == "" && (r.Status >= http.StatusBadRequest || !op.route.Has(httpio.VolumeToken|httpio.UploadLink|httpio.BodyToken))
	if r.Key == localKeyID {
		r.Client = "" // the local socket has no useful address
	}
	if (op.denied() || r.Status == http.StatusTooManyRequests) && op.err != nil { // a quota error also counts as a denial
		r.Reason = op.err.Error()
	}
	op.edge.audit.Add(r)
	// With several servers, the response waits until its changes to sandboxes and its record would survive a failover.
	if r.Status < http.StatusBadRequest {
		op.edge.server.Servers.FlushIndex()
	}
	var err error
	switch {
	case r.Anonymous || r.Status == http.StatusUnauthorized:
	case r.Status >= http.StatusBadRequest || op.route.action.Resource == "sandboxes":
		err = op.edge.audit.Secure(op.request.Context())
	default:
		err = op.edge.audit.Persist(op.request.Context())
	}
	if err != nil && r.Status < http.StatusBadRequest {
		panic(http.ErrAbortHandler) // the client must not see an acknowledgment
	}
}

// target returns the request's target for the audit log: the path's wildcards, such as "TEMPLATE/TAG", or else the target that the handler
// recorded. For a failure it falls back to the requested name.
func (op *operation) target() string {
	var parts []string
	for part := range strings.SplitSeq(op.pattern, "/") {
		if name, ok := strings.CutPrefix(part, "{"); ok {
			parts = append(parts, op.request.PathValue(strings.TrimSuffix(name, "}")))
		}
	}
	switch {
	case len(parts) > 0:
	case op.w.status >= http.StatusBadRequest:
		return cmp.Or(op.caller.Target, op.caller.RequestedName)
	default:
		return op.caller.Target
	}
	return strings.Join(parts, "/")
}
