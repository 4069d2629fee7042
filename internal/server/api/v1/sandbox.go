package v1

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/retention"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// sandboxHandler serves sandboxes.
type sandboxHandler struct {
	retention *retention.Manager
	sandboxes *sandboxes.Manager
	router    *routing.Router
}

//nolint:funlen // a table
func sandboxRoutes(s *server.Server) []httpio.Route {
	h := &sandboxHandler{retention: s.Retention, sandboxes: s.Sandboxes, router: s.Routing}
	sandboxParam := httpio.PathParam("id", "Sandbox ID.")
	startParam := httpio.QueryParam[time.Time]("start", "Start of the time range.")
	return httpio.Group("Sandboxes", []httpio.Route{
		{
			Method: "GET", Path: "/v1/sandboxes", Handle: h.list, Permission: rbac.ViewProject,
			ID: "listSandboxes", Summary: "List sandboxes, newest first.",
			Params:    append(sandboxFilters(), pageParams()...),
			Responses: httpio.OK[[]client.Sandbox](), Errors: []int{400},
			ResponseHeaders: []httpio.Param{
				httpio.HeaderParam[string](client.NextTokenHeader, "Token for the next page. Absent on the last page."),
				httpio.HeaderParam[int](client.TotalHeader, "Number of matching sandboxes on all pages."),
			},
		},
		{
			Method: "POST", Path: "/v1/sandboxes", Handle: h.create, Permission: rbac.UseProject, Flags: httpio.Waits,
			ID: "createSandbox", Summary: "Create and start a sandbox.",
			Params:  []httpio.Param{httpio.HeaderParam[string]("Idempotency-Key", "A repeated request with the same key returns the same sandbox.")},
			Request: httpio.JSONBody[client.CreateSandboxRequest]().OrEmpty(), Responses: httpio.Created[client.Sandbox](), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}", Handle: h.get, Permission: rbac.ViewProject, Flags: httpio.ParticipantGuest,
			ID: "getSandbox", Summary: "Get a sandbox.",
			Description: "The response includes the access token if the caller may use sandboxes.",
			Params:      []httpio.Param{sandboxParam},
			Responses:   httpio.OK[client.Sandbox](), Errors: []int{404},
		},
		{
			Method: "DELETE", Path: "/v1/sandboxes/{id}", Handle: h.kill, Permission: rbac.UseProject,
			ID: "killSandbox", Summary: "Kill a sandbox.",
			Params:    []httpio.Param{sandboxParam},
			Responses: httpio.NoContent(), Errors: []int{404, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/timeout", Handle: h.setTimeout, Permission: rbac.UseProject,
			ID: "setTimeout", Summary: "Set a sandbox's timeout.",
			Params:  []httpio.Param{sandboxParam},
			Request: httpio.JSONBody[client.SetTimeoutRequest](), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/mounts", Handle: h.mount, Permission: rbac.UseProject, AlsoRequires: rbac.Action{Verb: "use", Resource: "volumes"},
			ID: "mountVolume", Summary: "Mount a volume in a running sandbox.",
			Description: "Repeating the request has no effect.",
			Params:      []httpio.Param{sandboxParam},
			Request:     httpio.JSONBody[client.VolumeMount](), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "DELETE", Path: "/v1/sandboxes/{id}/mounts", Handle: h.unmount, Permission: rbac.UseProject, AlsoRequires: rbac.Action{Verb: "use", Resource: "volumes"},
			ID: "unmountVolume", Summary: "Remove a mount from a running sandbox.",
			Description: "The volume and its files remain. Fails with 409 while a process uses the mount.",
			Params:      []httpio.Param{sandboxParam, httpio.QueryParam[string]("path", "Path of the mount in the sandbox.").Require()},
			Responses:   httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/pause", Handle: h.pause, Permission: rbac.UseProject,
			ID: "pauseSandbox", Summary: "Pause a sandbox.",
			Description: "Saves the sandbox and releases its CPU and memory.",
			Params:      []httpio.Param{sandboxParam},
			Request:     httpio.JSONBody[client.PauseSandboxRequest]().OrEmpty(), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/resume", Handle: h.resume, Permission: rbac.UseProject,
			ID: "resumeSandbox", Summary: "Resume a paused sandbox.",
			Description: "If the sandbox is already running, the request can only extend its timeout.",
			Params:      []httpio.Param{sandboxParam},
			Request:     httpio.JSONBody[client.ResumeSandboxRequest]().OrEmpty(), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/recover", Handle: h.recover, Permission: rbac.UseProject,
			ID: "recoverSandbox", Summary: "Return a lost or failed sandbox to its recovery point, and resume it.",
			Description: "The sandbox keeps its ID. What it did after recovery_point_at is lost.",
			Params:      []httpio.Param{sandboxParam},
			Request:     httpio.JSONBody[client.RecoverSandboxRequest]().OrEmpty(), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/fork", Handle: h.fork, Permission: rbac.UseProject, AlsoRequires: rbac.Action{Verb: "use", Resource: "sandboxes"},
			ID: "forkSandbox", Summary: "Fork a running sandbox.",
			Description: "The source continues to run. Each fork succeeds or fails independently.",
			Params:      []httpio.Param{sandboxParam},
			Request:     httpio.JSONBody[client.ForkSandboxRequest]().OrEmpty(), Responses: httpio.Created[[]client.ForkResult](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/rotate-token", Handle: h.rotateTokens, Permission: rbac.UseProject,
			ID: "rotateSandboxTokens", Summary: "Invalidate all access tokens, traffic tokens and signed URLs of a sandbox.",
			Params: []httpio.Param{sandboxParam}, Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/restart", Handle: h.restart, Permission: rbac.UseProject,
			ID: "restartSandbox", Summary: "Reboot a sandbox from its files. It keeps its ID, state and timeout.",
			Params: []httpio.Param{sandboxParam}, Responses: httpio.OK[client.Sandbox](), Errors: []int{404, 409, 501, 503},
		},
		{
			Method: "PUT", Path: "/v1/sandboxes/{id}/resources", Handle: h.resize, Permission: rbac.UseProject,
			ID: "resizeSandbox", Summary: "Reboot a sandbox from its files with other CPUs, memory or disk.",
			Description: "Omitted fields are unchanged, and the disk can only grow. The sandbox keeps its ID, state and timeout.",
			Params:      []httpio.Param{sandboxParam},
			Request:     httpio.JSONBody[client.Resources](), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/sandboxes/{id}/rollback", Handle: h.rollback, Permission: rbac.UseProject,
			ID: "rollbackSandbox", Summary: "Roll a sandbox back to one of its own snapshots.",
			Params:  []httpio.Param{sandboxParam},
			Request: httpio.JSONBody[client.RollbackSandboxRequest](), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/logs", Handle: h.logs, Permission: rbac.ViewProject,
			ID: "getLogs", Summary: "Get a sandbox's log, oldest first.",
			Params:    []httpio.Param{sandboxParam, startParam, httpio.QueryParam[int]("limit", "Maximum number of entries.").Between(1, sandboxes.MaxLogEntries, 1000)},
			Responses: httpio.OK[[]client.LogEntry](), Errors: []int{400, 404, 503},
		},
		{
			Method: "PATCH", Path: "/v1/sandboxes/{id}", Handle: h.update, Permission: rbac.UseProject,
			ID: "updateSandbox", Summary: "Change a running sandbox's metadata.",
			Params:  []httpio.Param{httpio.PathParam("id", "Sandbox ID.")},
			Request: httpio.JSONBody[client.UpdateSandboxRequest](), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "PUT", Path: "/v1/sandboxes/{id}/egress", Handle: h.setEgress, Permission: rbac.UseProject,
			ID: "setEgress", Summary: "Replace a running sandbox's outbound rules.",
			Description: "Connections that the new rules deny are reset. Empty rules give the sandbox internet access.",
			Params:      []httpio.Param{sandboxParam},
			Request:     httpio.JSONBody[client.EgressRules](), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "PATCH", Path: "/v1/sandboxes/{id}/egress", Handle: h.addEgress, Permission: rbac.UseProject,
			ID: "addEgress", Summary: "Add to a running sandbox's outbound rules. Its injected headers and proxy stay.",
			Params:  []httpio.Param{httpio.PathParam("id", "Sandbox ID.")},
			Request: httpio.JSONBody[client.EgressLists](), Responses: httpio.OK[client.Sandbox](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/egress/log", Handle: h.egressLog, Permission: rbac.ViewProject,
			ID: "getEgressLog", Summary: "Get a sandbox's egress log, oldest first.",
			Description: "Only sandboxes with outbound rules have entries.",
			Params: []httpio.Param{
				sandboxParam, httpio.QueryParam[time.Time]("after", "Only entries after this time. Pass the last entry's time to get the next page."),
				httpio.QueryParam[int]("limit", "Maximum number of entries.").Between(1, types.MaxEgressEntries, defaultEgressEntries),
			},
			Responses: httpio.OK[[]client.EgressEntry](), Errors: []int{400, 404, 501, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/metrics", Handle: h.metrics, Permission: rbac.ViewProject,
			ID: "getMetrics", Summary: "Get a sandbox's resource usage samples, oldest first.",
			Params:    []httpio.Param{sandboxParam, startParam, httpio.QueryParam[time.Time]("end", "End of the time range.")},
			Responses: httpio.OK[[]client.Metric](), Errors: []int{400, 404, 503},
		},
	})
}

// defaultTimeout is the default timeout of a sandbox, in seconds.
const defaultTimeout = 300

// never is the value of timeout_seconds that disables the timeout.
const never = -1

func (h *sandboxHandler) list(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	q, err := listQuery(values)
	if err != nil {
		return err
	}
	page, err := h.sandboxes.List(r.Context(), q)
	if err != nil {
		return err
	}
	if page.Next != "" {
		w.Header().Set(client.NextTokenHeader, page.Next)
	}
	w.Header().Set(client.TotalHeader, strconv.Itoa(page.Total))
	return httpio.JSON(w, http.StatusOK, each(page.Sandboxes, h.toWire))
}

// sandboxFilters and pageParams are the parameters that listQuery parses.
func sandboxFilters() []httpio.Param {
	return []httpio.Param{
		httpio.QueryParam[string]("state", "Comma-separated states. Default: all."),
		httpio.QueryParam[[]string]("metadata", "A key=value filter. Can be repeated."),
		httpio.QueryParam[string]("template", "Template name or ID."),
		httpio.QueryParam[string]("search", "Words that must all occur in the ID, the template name or the metadata. Case-insensitive."),
		httpio.QueryParam[string]("node", "Node ID or name."),
	}
}

func pageParams() []httpio.Param {
	return []httpio.Param{
		httpio.QueryParam[int]("limit", "Maximum number of results.").Between(1, cluster.MaxPage, 100),
		httpio.QueryParam[string]("next", "The X-Next-Token header of the previous page."),
	}
}

func listQuery(values url.Values) (q sandboxes.ListQuery, err error) {
	q = sandboxes.ListQuery{Next: values.Get("next"), Template: values.Get("template"), Search: values.Get("search"), Node: values.Get("node")}
	for name := range strings.SplitSeq(strings.Join(values["state"], ","), ",") {
		if name != "" {
			q.States = append(q.States, types.SandboxState(name))
		}
	}
	if q.Metadata, err = parseMetadata(values["metadata"]); err != nil {
		return q, err
	}
	limit, err := httpio.Int(values, "limit", 1, cluster.MaxPage, 100)
	q.Limit = int(limit)
	return q, err
}

// parseMetadata parses the repeatable parameter metadata=key=value.
func parseMetadata(values []string) (map[string]string, error) {
	const most = 64
	if len(values) > most {
		return nil, errdefs.Invalidf("%d metadata filters: the limit is %d", len(values), most)
	}
	out := make(map[string]string, len(values))
	for _, v := range values {
		key, value, ok := strings.Cut(v, "=")
		if !ok || key == "" {
			return nil, errdefs.Invalidf("metadata %.80q: expected key=value", v)
		}
		out[key] = value
	}
	return out, nil
}

func (h *sandboxHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateSandboxRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	life, err := lifetimeOrDefault(body.TimeoutSeconds)
	if err != nil {
		return err
	}
	if err := httpio.CallerOf(r).CheckAttachments(len(body.Volumes), body.Metadata); err != nil {
		return err
	}
	internet := body.AllowInternet == nil || *body.AllowInternet
	rules, in, err := egressFromWire(r, &body.Egress, internet)
	if err != nil {
		return err
	}
	box, err := h.sandboxes.Create(r.Context(), sandboxes.CreateRequest{
		Template: body.Template, Metadata: body.Metadata, Env: body.Env, Timeout: life,
		Resources: types.Resources(body.Resources), Secure: true, AsksForInternet: internet && body.AllowInternet != nil,
		AllowInternet: internet, Egress: rules, IdempotencyKey: r.Header.Get("Idempotency-Key"), Caller: httpio.CallerOf(r).KeyID,
		AutoPause: body.AutoPause, AutoPauseKind: types.CheckpointKind(body.AutoPauseKind),
		AutoResume: body.AutoResume, IdleTimeout: body.IdleTimeout, Volumes: each(body.Volumes, mountFromWire),
		Injection: in, IdentityTokens: body.IdentityTokens, Puller: httpio.CallerOf(r).Puller(),
	})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(box.ID))
	return h.write(w, r, http.StatusCreated, box)
}

// write responds with a sandbox and its access token.
func (h *sandboxHandler) write(w http.ResponseWriter, r *http.Request, status int, box types.Sandbox) error {
	out := h.toWire(box)
	out.AccessToken = h.router.TokensFor(box, httpio.CallerOf(r).Holder(&box)).Access
	return httpio.JSON(w, status, out)
}

// lifetimeOrDefault is lifetime, with 0 meaning the default.
func lifetimeOrDefault(seconds int64) (time.Duration, error) {
	if seconds == 0 {
		seconds = defaultTimeout
	}
	return lifetime(seconds)
}

// lifetime converts a timeout in seconds. -1 means never.
func lifetime(seconds int64) (time.Duration, error) {
	switch {
	case seconds == never:
		return wire.Never, nil
	case seconds < never:
		return 0, errdefs.Invalidf("timeout_seconds %d: must be a number of seconds, or -1 for never", seconds)
	}
	return httpio.Seconds("timeout_seconds", seconds)
}

// sandboxID parses the ID in the path. A malformed ID is ErrNotFound.
func sandboxID(r *http.Request) (types.SandboxID, error) {
	id, err := types.ParseSandboxID(r.PathValue("id"))
	if err != nil {
		return "", errdefs.NotFoundf("sandbox %.80q was not found", r.PathValue("id"))
	}
	return id, nil
}

func (h *sandboxHandler) get(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	box, err := h.sandboxes.Get(r.Context(), id)
	if err != nil {
		return err
	}
	if !httpio.CallerOf(r).MayUse() {
		return httpio.JSON(w, http.StatusOK, h.toWire(box))
	}
	return h.write(w, r, http.StatusOK, box)
}

func (h *sandboxHandler) kill(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if err := h.sandboxes.Kill(r.Context(), id); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *sandboxHandler) setTimeout(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	var body struct {
		client.SetTimeoutRequest
		TimeoutSeconds *int64 `json:"timeout_seconds"`
	}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.TimeoutSeconds == nil {
		return errdefs.Invalidf("timeout_seconds is missing: expected a number of seconds, 0 to expire now, or -1 for never")
	}
	life, err := lifetime(*body.TimeoutSeconds)
	if err != nil {
		return err
	}
	move := h.sandboxes.SetTimeout
	if body.ExtendOnly {
		move = h.sandboxes.Extend
	}
	box, err := move(r.Context(), id, life)
	if err != nil {
		return err
	}
	return h.write(w, r, http.StatusOK, box)
}

func (h *sandboxHandler) logs(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	start, err := httpio.Time(values, "start")
	if err != nil {
		return err
	}
	limit, err := httpio.Int(values, "limit", 1, sandboxes.MaxLogEntries, 1000)
	if err != nil {
		return err
	}
	entries, err := h.sandboxes.Logs(r.Context(), id, start, int(limit), httpio.CallerOf(r).MayUse())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(entries, logToWire))
}

func (h *sandboxHandler) metrics(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	start, err := httpio.Time(values, "start")
	if err != nil {
		return err
	}
	end, err := httpio.Time(values, "end")
	if err != nil {
		return err
	}
	samples, err := h.sandboxes.Metrics(r.Context(), id, start, end)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(samples, metricToWire))
}

func (h *sandboxHandler) toWire(b types.Sandbox) client.Sandbox {
	return sandboxToWire(b, h.retention.SandboxDeleteAt(&b))
}
