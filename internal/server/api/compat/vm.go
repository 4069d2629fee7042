package compat

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

// vmHandler serves the VM routes of the master/slave API.
type vmHandler struct {
	vms *vms.Manager
}

type vmWire struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	SlaveID string `json:"slave_id,omitempty"`
	// Status is the capitalized state, such as Running.
	Status    string    `json:"status"`
	Reason    string    `json:"reason,omitempty"`
	Image     string    `json:"image"`
	CPU       int64     `json:"cpu"`
	Memory    int64     `json:"memory"`
	Disk      int64     `json:"disk"`
	CreatedAt time.Time `json:"created_at"`
	// User and Password are only set in the response to a create.
	User     string `json:"user,omitempty"`
	Password string `json:"password,omitempty"`
}

func vmToWire(v *vms.VM) vmWire {
	state := string(v.Status.State)
	return vmWire{
		ID: string(v.ID), Name: v.Name, SlaveID: string(v.Node), Status: strings.ToUpper(state[:min(1, len(state))]) + state[min(1, len(state)):], Reason: v.Status.Reason, Image: v.ImageName,
		CPU: int64(v.CPUs), Memory: v.MemoryBytes / perMB, Disk: (v.DiskBytes + perGB - 1) / perGB, CreatedAt: v.CreatedAt,
	}
}

// createVMRequest has sizes in whole CPUs, MB and GB. The defaults are those of POST /v1/vms.
type createVMRequest struct {
	Name    string   `json:"name"`
	Image   string   `json:"image"`
	SlaveID string   `json:"slave_id"`
	CPU     int      `json:"cpu" maximum:"255"`
	Memory  int64    `json:"memory" maximum:"4194304"`
	Disk    int64    `json:"disk" maximum:"65536"`
	User    string   `json:"user"`
	SSHKeys []string `json:"ssh_keys"`
}

// maxSize exceeds any real size in MB or GB, and does not overflow when converted to bytes.
const maxSize = 1 << 30

func (h *vmHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body createVMRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	if body.Memory < 0 || body.Memory > maxSize || body.Disk < 0 || body.Disk > maxSize {
		return errdefs.Invalidf("memory %d or disk %d is out of range: specify memory in MB and disk in GB", body.Memory, body.Disk)
	}
	first := types.FirstBoot{User: cmp.Or(body.User, "user"), SSHKeys: body.SSHKeys}
	password, err := vms.NewPassword(&first, true)
	if err != nil {
		return err
	}
	v, err := h.vms.Create(r.Context(), &vms.Request{
		Name: body.Name, Image: body.Image, Node: body.SlaveID, CPUs: body.CPU, MemoryBytes: body.Memory * perMB, DiskBytes: body.Disk * perGB,
		First: first, By: httpio.CallerOf(r).Key(),
	})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(v.ID))
	out := vmToWire(&v)
	out.User, out.Password = first.User, password
	return httpio.JSON(w, http.StatusCreated, out)
}

func (h *vmHandler) list(w http.ResponseWriter, r *http.Request) error {
	out := []vmWire{}
	for _, v := range h.vms.List(r.Context()) {
		out = append(out, vmToWire(&v))
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func (h *vmHandler) get(w http.ResponseWriter, r *http.Request) error {
	return writeVM(w)(h.vms.Get(r.Context(), r.PathValue("id")))
}

func (h *vmHandler) remove(w http.ResponseWriter, r *http.Request) error {
	if err := h.vms.Delete(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

// grace is the time that a guest gets to shut down.
const grace = time.Minute

func (h *vmHandler) command(action types.VMAction) httpio.Handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		return writeVM(w)(h.vms.Command(r.Context(), r.PathValue("id"), action, grace))
	}
}

func writeVM(w http.ResponseWriter) func(vms.VM, error) error {
	return func(v vms.VM, err error) error {
		if err != nil {
			return err
		}
		return httpio.JSON(w, http.StatusOK, vmToWire(&v))
	}
}
