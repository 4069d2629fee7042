package e2b

import (
	"fmt"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/retention"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// sandboxHandler serves sandboxes.
type sandboxHandler struct {
	sandboxes *sandboxes.Manager
	router    *routing.Router
	cluster   *cluster.Cluster
	retention *retention.Manager
	guests    *guestio.Connector
	domain    *string // nil if sandboxes have no host names
}

func sandboxRoutes(s *server.Server, domain *string) []httpio.Route {
	h := &sandboxHandler{sandboxes: s.Sandboxes, router: s.Routing, cluster: s.Cluster, retention: s.Retention, guests: s.GuestIO, domain: domain}
	return []httpio.Route{
		{Method: "POST", Path: "/v2/sandboxes", Handle: h.create, Permission: rbac.UseProject, Flags: httpio.Waits, Summary: "Create a sandbox.", Request: httpio.JSONBody[newSandbox]()},
		{Method: "POST", Path: "/sandboxes", Handle: h.createLegacy, Permission: rbac.UseProject, Flags: httpio.Waits, Summary: "Create a sandbox (legacy).", Request: httpio.JSONBody[newSandbox]()},
		{Method: "POST", Path: "/v2/sandboxes/{id}/connect", Handle: h.connect, Permission: rbac.UseProject, Summary: "Connect to a sandbox, and resume it if it is paused.", Request: httpio.JSONBody[connectBody]()},
		{Method: "POST", Path: "/sandboxes/{id}/connect", Handle: h.connectLegacy, Permission: rbac.UseProject, Summary: "Connect to a sandbox (legacy).", Request: httpio.JSONBody[connectBody]()},
		{Method: "GET", Path: "/v2/sandboxes", Handle: h.list, Permission: rbac.ViewProject, Summary: "List running and paused sandboxes.", Params: maximums{"limit": maxPage}.params()},
		{Method: "GET", Path: "/sandboxes", Handle: h.listLegacy, Permission: rbac.ViewProject, Summary: "List running sandboxes (legacy)."},
		{Method: "GET", Path: "/sandboxes/metrics", Handle: h.listMetrics, Permission: rbac.ViewProject, Summary: "Get the latest metrics of several sandboxes."},
		{Method: "GET", Path: "/sandboxes/{id}", Handle: h.get, Permission: rbac.ViewProject, Summary: "Get a sandbox."},
		{Method: "DELETE", Path: "/sandboxes/{id}", Handle: h.kill, Permission: rbac.UseProject, Summary: "Kill a sandbox."},
		{Method: "POST", Path: "/sandboxes/{id}/timeout", Handle: h.setTimeout, Permission: rbac.UseProject, Summary: "Set a sandbox's timeout.", Request: httpio.JSONBody[timeoutBody]()},
		{Method: "POST", Path: "/sandboxes/{id}/refreshes", Handle: h.refresh, Permission: rbac.UseProject, Summary: "Extend a sandbox's timeout.", Request: httpio.JSONBody[refreshBody]()},
		{Method: "POST", Path: "/sandboxes/{id}/pause", Handle: h.pause, Permission: rbac.UseProject, Summary: "Pause a sandbox.", Request: httpio.JSONBody[pauseBody]()},
		{Method: "PUT", Path: "/sandboxes/{id}/paused-retention", Handle: h.setRetention, Permission: rbac.UseProject, Summary: "Set how long a sandbox may stay paused.", Request: httpio.JSONBody[retentionBody]()},
		{Method: "POST", Path: "/sandboxes/{id}/resume", Handle: h.resume, Permission: rbac.UseProject, Summary: "Resume a paused sandbox (legacy).", Request: httpio.JSONBody[connectBody]()},
		{Method: "POST", Path: "/sandboxes/{id}/fork", Handle: h.fork, Permission: rbac.UseProject, AlsoRequires: rbac.Action{Verb: "use", Resource: "sandboxes"}, Summary: "Fork a sandbox.", Request: httpio.JSONBody[forkBody]()},
		{Method: "GET", Path: "/unstable/sandboxes/{id}/record", Handle: h.record, Permission: rbac.ViewProject, Summary: "Get a sandbox's size and times, also after its end."},
		{Method: "GET", Path: "/sandboxes/{id}/metrics", Handle: h.metrics, Permission: rbac.ViewProject, Summary: "Get a sandbox's metrics.", Params: maximums{"start": httpio.LastSecond, "end": httpio.LastSecond}.params()},
		{Method: "GET", Path: "/v2/sandboxes/{id}/logs", Handle: h.logs, Permission: rbac.ViewProject, Summary: "Get a sandbox's log.", Params: maximums{"limit": maxLogs, "cursor": httpio.LastSecond * 1000}.params()},
		{Method: "GET", Path: "/sandboxes/{id}/logs", Handle: h.logsLegacy, Permission: rbac.ViewProject, Summary: "Get a sandbox's log (legacy).", Params: maximums{"limit": maxLogs, "start": httpio.LastSecond * 1000}.params()},
		{Method: "PUT", Path: "/sandboxes/{id}/network", Handle: h.updateNetwork, Permission: rbac.UseProject, Summary: "Replace a running sandbox's outbound rules.", Request: httpio.JSONBody[networkBody]()},
		{Method: "PUT", Path: "/sandboxes/{id}/disk", Handle: h.growDisk, Permission: rbac.UseProject, Summary: "Enlarge a running sandbox's disk, with a restart.", Request: httpio.JSONBody[diskBody]()},
		{Method: "PATCH", Path: "/sandboxes/{id}", Handle: h.update, Permission: rbac.UseProject, Summary: "Change a running sandbox's metadata.", Request: httpio.JSONBody[metadataBody]()},
	}
}

// E2B's default timeouts, in seconds.
const (
	defaultTimeout    = 300
	defaultTimeoutOld = 15
)

func (h *sandboxHandler) create(w http.ResponseWriter, r *http.Request) error {
	return h.createWith(w, r, defaultTimeout)
}

func (h *sandboxHandler) createLegacy(w http.ResponseWriter, r *http.Request) error {
	return h.createWith(w, r, defaultTimeoutOld)
}

// createWith creates a sandbox, whose agent always requires a token.
func (h *sandboxHandler) createWith(w http.ResponseWriter, r *http.Request, timeout int64) error {
	var body newSandbox
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	req, err := body.request(timeout)
	if err != nil {
		return err
	}
	period, err := parseRetention(body.PausedRetentionSeconds)
	if err == nil && period > 0 {
		err = h.retention.CheckSandboxPeriods()
	}
	if err != nil {
		return err
	}
	if err := httpio.CallerOf(r).CheckAttachments(len(req.Volumes), req.Metadata); err != nil {
		return err
	}
	if err := httpio.CallerOf(r).CheckSecrets(injection.SecretsOf(req.Injection)); err != nil {
		return err
	}
	req.Secure = true
	req.IdempotencyKey, req.Caller = r.Header.Get("Idempotency-Key"), httpio.CallerOf(r).KeyID
	req.Puller = httpio.CallerOf(r).Puller()
	box, err := h.createSandbox(w, r, req)
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(box.ID))
	if err := h.retainNew(r.Context(), box.ID, period); err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusCreated, h.sandboxToWire(r, box))
}

// request validates the body and converts it.
func (n *newSandbox) request(timeout int64) (sandboxes.CreateRequest, error) {
	if n.TemplateID == "" {
		return sandboxes.CreateRequest{}, errdefs.Invalidf("templateID is missing: expected a template name or ID, such as base")
	}
	if n.Timeout != nil {
		timeout = *n.Timeout
	}
	life, err := httpio.Seconds("timeout", timeout)
	if err != nil {
		return sandboxes.CreateRequest{}, err
	}
	if life < time.Second { // also rejects -1, which means "never" internally
		return sandboxes.CreateRequest{}, errdefs.Invalidf("timeout %d: must be at least 1 second", timeout)
	}
	if err := n.checkAutoPause(); err != nil {
		return sandboxes.CreateRequest{}, err
	}
	size, err := parseSize("cpuCount", n.CPUCount, "memoryMB", n.MemoryMB)
	if err != nil {
		return sandboxes.CreateRequest{}, err
	}
	tokens, err := n.IAM.audiences()
	if err != nil {
		return sandboxes.CreateRequest{}, err
	}
	ports, err := n.Network.ports()
	if err != nil {
		return sandboxes.CreateRequest{}, err
	}
	internet := n.AllowInternetAccess == nil || *n.AllowInternetAccess
	rules, in, err := n.Network.parse(internet)
	if err != nil {
		return sandboxes.CreateRequest{}, err
	}
	return sandboxes.CreateRequest{
		Template: n.TemplateID, Metadata: n.Metadata, Env: n.EnvVars, Timeout: life, Resources: size, AsksForInternet: internet && n.AllowInternetAccess != nil,
		AllowInternet: internet && rules == nil, Egress: rules, AutoPause: n.AutoPause, AutoPauseKind: kind(n.AutoPauseMemory),
		AutoResume: n.AutoResume.Enabled, IdleTimeout: n.IdleTimeout, Ports: ports, Volumes: n.volumes(), Injection: in, IdentityTokens: tokens,
	}, nil
}

func (n *newSandbox) volumes() []volumes.MountRequest {
	var out []volumes.MountRequest
	for _, m := range n.VolumeMounts {
		out = append(out, volumes.MountRequest{Volume: m.Name, Path: m.Path, ReadOnly: m.ReadOnly})
	}
	return out
}

func (n *newSandbox) checkAutoPause() error {
	switch {
	case n.AutoPauseMemory == nil || *n.AutoPauseMemory:
		return nil
	case !n.AutoPause:
		return errdefs.Invalidf("autoPauseMemory false requires autoPause true")
	case n.AutoResume.Enabled:
		return errdefs.Invalidf("autoPauseMemory false cannot be combined with autoResume: " +
			"a sandbox paused without its memory must be resumed explicitly")
	}
	return nil
}

// ports returns the access settings of the sandbox's ports.
func (n *network) ports() (types.Ports, error) {
	if n.ExposeLocalhostPorts != nil && !*n.ExposeLocalhostPorts {
		return types.Ports{}, errdefs.Unsupportedf("network.exposeLocalhostPorts false is not supported: set allowPublicTraffic to false, so that all ports require a token")
	}
	https, err := types.NewPortSet(n.HTTPSPorts)
	if err != nil {
		return types.Ports{}, fmt.Errorf("network.httpsPorts: %w", err)
	}
	p := types.Ports{Closed: n.AllowPublicTraffic != nil && !*n.AllowPublicTraffic, Host: n.MaskRequestHost, HTTPS: https}
	if err := p.Check(); err != nil {
		return p, fmt.Errorf("network.maskRequestHost: %w", err)
	}
	return p, nil
}

func notSupported(what string) error {
	return errdefs.Unsupportedf("%s is not supported by this version", what)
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
	wire := h.detailToWire(box)
	wire.Network.show(h.sandboxes.InjectionOf(&box), httpio.CallerOf(r).MayUse())
	if caller := httpio.CallerOf(r); caller.MayUse() {
		wire.EnvdAccessToken = h.router.TokensFor(box, caller.Holder(&box)).Access
	}
	return httpio.JSON(w, http.StatusOK, wire)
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

type metadataBody struct {
	Metadata map[string]string `json:"metadata"`
}

// update changes the metadata.
func (h *sandboxHandler) update(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	var body metadataBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	box, err := h.sandboxes.SetMetadata(r.Context(), id, body.Metadata)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, h.listedToWire(box))
}
