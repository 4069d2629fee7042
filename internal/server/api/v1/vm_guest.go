package v1

import (
	"cmp"
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

// vmGuestHandler serves the VM routes that need the guest agent.
type vmGuestHandler struct {
	vms    *vms.Manager
	guests *guestio.Connector
}

func vmGuestRoutes(s *server.Server) []httpio.Route {
	h := &vmGuestHandler{vms: s.VMs, guests: s.GuestIO}
	params := []httpio.Param{httpio.PathParam("id", "VM name or ID.")}
	return httpio.Group("VM access", []httpio.Route{
		{
			Method: "GET", Path: "/v1/vms/{id}/metrics", Handle: h.metrics, Permission: rbac.ViewProject,
			ID: "getVMMetrics", Summary: "List a running VM's resource use in the last hour, oldest first, as its guest agent reported it.",
			Params: params, Responses: httpio.OK[[]client.Metric](), Errors: []int{404, 409, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/password", Handle: h.setPassword, Permission: rbac.UseProject,
			ID: "setVMPassword", Summary: "Set the password of a VM's user through its guest agent.",
			Params: params, Request: httpio.JSONBody[client.SetVMPasswordRequest]().OrEmpty(), Responses: httpio.OK[client.VMLogin](), Errors: []int{400, 404, 409, 503},
		},
	})
}

func (h *vmGuestHandler) open(r *http.Request) (vms.VM, *guestio.Guest, error) {
	v, err := h.vms.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return v, nil, err
	}
	if v.Status.State != types.VMRunning {
		return v, nil, errdefs.Conflictf("VM %s is %s; it must be running", v.Name, v.Status.State)
	}
	g, err := h.guests.Open(r.Context(), types.SandboxID(v.ID), "root")
	return v, g, err
}

func (h *vmGuestHandler) metrics(w http.ResponseWriter, r *http.Request) error {
	v, g, err := h.open(r)
	if err != nil {
		return err
	}
	defer g.Close()
	samples, err := h.vms.UsageHistory(r.Context(), &v.VM)
	if err != nil {
		return err
	}
	if len(samples) == 0 {
		now, err := g.Usage(r.Context())
		if err != nil {
			return err
		}
		samples = append(samples, now)
	}
	return httpio.JSON(w, http.StatusOK, each(samples, vmMetric))
}

func vmMetric(u types.VMUsage) client.Metric {
	return client.Metric{
		Time: u.Time.UTC(), CPUCount: u.CPUCount, CPUUsedPercent: u.CPUPercent * float64(u.CPUCount), MemoryUsedBytes: u.MemoryUsed, MemoryTotalBytes: u.MemoryTotal,
		MemoryCacheBytes: u.MemoryCache, DiskUsedBytes: u.DiskUsed, DiskTotalBytes: u.DiskTotal,
	}
}

func (h *vmGuestHandler) setPassword(w http.ResponseWriter, r *http.Request) error {
	var body client.SetVMPasswordRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	v, g, err := h.open(r)
	if err != nil {
		return err
	}
	defer g.Close()
	login := client.VMLogin{User: cmp.Or(v.User, defaultVMUser), Password: cmp.Or(body.Password, vms.RandomPassword())}
	if err := g.SetPassword(r.Context(), login.User, login.Password); err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, login)
}
