package v1

import (
	"cmp"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

// vmHandler serves VMs.
type vmHandler struct {
	vms    *vms.Manager
	router *routing.Router
}

//nolint:funlen // a table
func vmRoutes(s *server.Server) []httpio.Route {
	h := &vmHandler{vms: s.VMs, router: s.Routing}
	vmParam := httpio.PathParam("id", "VM name or ID.")
	vmSnapshotParam := httpio.PathParam("name", "Snapshot name.")
	return httpio.Group("VMs", []httpio.Route{
		{
			Method: "GET", Path: "/v1/vms", Handle: h.list, Permission: rbac.ViewProject,
			ID: "listVMs", Summary: "List VMs by name.",
			Responses: httpio.OK[[]client.VM](),
		},
		{
			Method: "POST", Path: "/v1/vms", Handle: h.create, Permission: rbac.UseProject,
			ID: "createVM", Summary: "Create and start a VM.",
			Request: httpio.JSONBody[client.CreateVMRequest](), Responses: httpio.Created[client.CreatedVM](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "GET", Path: "/v1/vms/{id}", Handle: h.get, Permission: rbac.ViewProject, Flags: httpio.VMCredential | httpio.ParticipantGuest,
			ID: "getVM", Summary: "Get a VM.",
			Params:    []httpio.Param{vmParam},
			Responses: httpio.OK[client.VM](), Errors: []int{404},
		},
		{
			Method: "PATCH", Path: "/v1/vms/{id}", Handle: h.update, Permission: rbac.UseProject,
			ID: "updateVM", Summary: "Update a VM.",
			Description: "The size can only change while the VM is stopped.",
			Params:      []httpio.Param{vmParam},
			Request:     httpio.JSONBody[client.UpdateVMRequest](), Responses: httpio.OK[client.VM](), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "PUT", Path: "/v1/vms/{id}/egress", Handle: h.setEgress, Permission: rbac.UseProject,
			ID: "setVMEgress", Summary: "Replace a VM's outbound rules.", Params: []httpio.Param{httpio.PathParam("id", "VM name or ID.")},
			Request: httpio.JSONBody[client.EgressLists](), Responses: httpio.OK[client.VM](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "DELETE", Path: "/v1/vms/{id}", Handle: h.remove, Permission: rbac.UseProject,
			ID: "removeVM", Summary: "Delete a VM and its disk, in any state.",
			Params:    []httpio.Param{vmParam},
			Responses: httpio.NoContent(), Errors: []int{404, 409, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/actions/{action}", Handle: h.command, Permission: rbac.UseProject,
			ID: "doVM", Summary: "Start, stop, restart, reset, pause or resume a VM.",
			Description: "A slow action continues after the response.",
			Params:      []httpio.Param{vmParam, httpio.PathParam("action", "Action to perform.").OneOf("start", "stop", "restart", "reset", "pause", "resume")},
			Request:     httpio.JSONBody[client.VMActionRequest]().OrEmpty(), Responses: httpio.OK[client.VM](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/rotate-token", Handle: h.rotateToken, Permission: rbac.UseProject,
			ID: "rotateVMToken", Summary: "Invalidate all traffic tokens of a VM, and the access tokens of its guest agent.",
			Description: "Connections that used them close within 5 seconds.",
			Params:      []httpio.Param{vmParam}, Responses: httpio.OK[client.VM](), Errors: []int{404, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/duplicate", Handle: h.duplicate, Permission: rbac.UseProject, AlsoRequires: rbac.Action{Verb: "create", Resource: "vms"},
			ID: "duplicateVM", Summary: "Duplicate a stopped VM with its disk, snapshots and size.",
			Params:  []httpio.Param{vmParam},
			Request: httpio.JSONBody[client.DuplicateVMRequest](), Responses: httpio.Created[client.VM](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "GET", Path: "/v1/vms/{id}/export", Handle: h.export, Permission: rbac.UseProject, Flags: httpio.Interactive,
			ID: "exportVM", Summary: "Download the disk of a stopped VM as a qcow2 file.",
			Description: "The file includes the base image, but no snapshots.",
			Params:      []httpio.Param{vmParam},
			Responses:   httpio.Raw("application/octet-stream"), Errors: []int{404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/move", Handle: h.move, Permission: rbac.OperateCluster,
			ID: "moveVM", Summary: "Move a VM to another node.",
			Description: "The disk moves with it, and so does the memory of a running VM.",
			Params:      []httpio.Param{vmParam},
			Request:     httpio.JSONBody[client.MoveVMRequest](), Responses: httpio.OK[client.VM](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/snapshots", Handle: h.snapshot, Permission: rbac.UseProject,
			ID: "snapshotVM", Summary: "Create a disk snapshot of a running or stopped VM.",
			Params:  []httpio.Param{vmParam},
			Request: httpio.JSONBody[client.CreateVMSnapshotRequest](), Responses: httpio.OK[client.VM](), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "DELETE", Path: "/v1/vms/{id}/snapshots/{name}", Handle: h.removeSnapshot, Permission: rbac.UseProject,
			ID: "removeVMSnapshot", Summary: "Delete a snapshot of a VM.",
			Params:    []httpio.Param{vmParam, vmSnapshotParam},
			Responses: httpio.OK[client.VM](), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/snapshots/{name}/rollback", Handle: h.rollback, Permission: rbac.UseProject,
			ID: "rollbackVM", Summary: "Roll the disk of a stopped VM back to a snapshot.",
			Description: "The current contents of the disk are lost.",
			Params:      []httpio.Param{vmParam, vmSnapshotParam},
			Responses:   httpio.OK[client.VM](), Errors: []int{400, 404, 409, 503},
		},
	})
}

func (h *vmHandler) list(w http.ResponseWriter, r *http.Request) error {
	return httpio.JSON(w, http.StatusOK, each(h.vms.List(r.Context()), vmToWire))
}

func (h *vmHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateVMRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	if err := httpio.CallerOf(r).CheckAttachments(0, body.Metadata); err != nil {
		return err
	}
	first := types.FirstBoot{User: cmp.Or(body.User, defaultVMUser), SSHKeys: body.SSHKeys, UserData: body.UserData}
	password, err := vms.NewPassword(&first, !body.NoPassword && body.Image != "") // an installer sets its own
	if err != nil {
		return err
	}
	rules, err := listsFromWire(body.Egress)
	if err != nil {
		return err
	}
	v, err := h.vms.Create(r.Context(), &vms.Request{
		First: first, ISOs: body.ISOs, Hardware: types.VMHardware{Firmware: types.Firmware(body.Firmware), Devices: types.DeviceProfile(body.Devices), TPM: body.TPM},
		Name: body.Name, Image: body.Image, CPUs: body.CPUs, MemoryBytes: body.MemoryBytes, DiskBytes: body.DiskBytes, Node: body.Node, AutoStart: body.AutoStart,
		Off: body.Off, Placement: body.Placement, Metadata: body.Metadata, By: httpio.CallerOf(r).Key(),
		Ports: types.Ports{Closed: body.ClosedPorts}, Egress: rules, AsksForInternet: body.Egress != nil,
	})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(v.ID))
	return httpio.JSON(w, http.StatusCreated, client.CreatedVM{VM: vmToWire(v), Password: password})
}

// defaultVMUser matches the default user of sandboxes.
const defaultVMUser = "user"

func (h *vmHandler) get(w http.ResponseWriter, r *http.Request) error {
	v, err := h.vms.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return h.writeWithToken(w, r, v)
}

func (h *vmHandler) rotateToken(w http.ResponseWriter, r *http.Request) error {
	v, err := h.vms.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	if err := h.router.RotateVMTokens(r.Context(), &v.VM); err != nil {
		return err
	}
	return h.writeWithToken(w, r, v)
}

func (h *vmHandler) writeWithToken(w http.ResponseWriter, r *http.Request, v vms.VM) error {
	out := vmToWire(v)
	if caller := httpio.CallerOf(r); caller.MayUse() {
		box := v.AsSandbox(v.Status, "")
		out.TrafficToken = h.router.TokensFor(box, caller.Holder(&box)).Traffic
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func (h *vmHandler) update(w http.ResponseWriter, r *http.Request) error {
	var body client.UpdateVMRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	return writeVM(w)(h.vms.Update(r.Context(), r.PathValue("id"), vms.Change{
		Name: body.Name, AutoStart: body.AutoStart, CPUs: body.CPUs, MemoryBytes: body.MemoryBytes, DiskBytes: body.DiskBytes, ClosedPorts: body.ClosedPorts,
		Protected: body.Protected, ISOs: body.ISOs,
	}))
}

func (h *vmHandler) setEgress(w http.ResponseWriter, r *http.Request) error {
	var body client.EgressLists
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	rules, err := listsFromWire(&body)
	if err != nil {
		return err
	}
	return writeVM(w)(h.vms.SetEgress(r.Context(), r.PathValue("id"), rules))
}

func (h *vmHandler) remove(w http.ResponseWriter, r *http.Request) error {
	if err := h.vms.Delete(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

// defaultGrace is the time that a guest gets to shut down.
const defaultGrace = time.Minute

// maxGraceSeconds is the most that nodes accept.
const maxGraceSeconds = 3600

func (h *vmHandler) command(w http.ResponseWriter, r *http.Request) error {
	var body client.VMActionRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	action, grace := types.VMAction(r.PathValue("action")), defaultGrace
	if !action.Valid() {
		return errdefs.Invalidf("action %.40q: must be one of %q", action, types.VMActions())
	}
	if n := body.GraceSeconds; n != nil {
		if *n < 0 || *n > maxGraceSeconds {
			return errdefs.Invalidf("grace_seconds %d: must be 0 to %d", *n, maxGraceSeconds)
		}
		grace = time.Duration(*n) * time.Second
	}
	return writeVM(w)(h.vms.Command(r.Context(), r.PathValue("id"), action, grace))
}

func (h *vmHandler) duplicate(w http.ResponseWriter, r *http.Request) error {
	var body client.DuplicateVMRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	if err := httpio.CallerOf(r).CheckAttachments(0, body.Metadata); err != nil {
		return err
	}
	v, err := h.vms.Duplicate(r.Context(), r.PathValue("id"), &vms.Request{
		Name: body.Name, Node: body.Node, Placement: body.Placement, Off: body.Off, Metadata: body.Metadata, By: httpio.CallerOf(r).Key(),
	})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(v.ID))
	return httpio.JSON(w, http.StatusCreated, vmToWire(v))
}

func (h *vmHandler) export(w http.ResponseWriter, r *http.Request) error {
	disk, err := h.vms.Disk(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	content, err := disk.Open(r.Context())
	if err != nil {
		return err
	}
	defer func() { _ = content.Close() }() // only read
	return sendFile(w, r, disk.VM.Name+".qcow2", content)
}

func (h *vmHandler) move(w http.ResponseWriter, r *http.Request) error {
	var body client.MoveVMRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	return writeVM(w)(h.vms.Move(r.Context(), r.PathValue("id"), body.Node))
}

func (h *vmHandler) snapshot(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateVMSnapshotRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	return writeVM(w)(h.vms.Snapshot(r.Context(), r.PathValue("id"), body.Name))
}

func (h *vmHandler) rollback(w http.ResponseWriter, r *http.Request) error {
	return writeVM(w)(h.vms.Rollback(r.Context(), r.PathValue("id"), r.PathValue("name")))
}

func (h *vmHandler) removeSnapshot(w http.ResponseWriter, r *http.Request) error {
	return writeVM(w)(h.vms.DeleteSnapshot(r.Context(), r.PathValue("id"), r.PathValue("name")))
}

func writeVM(w http.ResponseWriter) func(vms.VM, error) error {
	return func(v vms.VM, err error) error {
		if err != nil {
			return err
		}
		return httpio.JSON(w, http.StatusOK, vmToWire(v))
	}
}

func vmToWire(v vms.VM) client.VM {
	out := client.VM{
		ID: string(v.ID), Name: v.Name, Project: v.Project.String(), State: string(v.Status.State), Reason: v.Status.Reason, NodeID: string(v.Node), Accel: v.Accel,
		Cause: string(v.Status.Cause), Interrupted: v.Status.Interrupted,
		Image: v.ImageName, CPUs: v.CPUs, MemoryBytes: v.MemoryBytes, DiskBytes: v.DiskBytes, AutoStart: v.AutoStart, CreatedAt: v.CreatedAt, CreatedBy: v.CreatedBy,
		ClosedPorts: v.Ports == nil || v.Ports.Closed, User: v.User, Addresses: v.Addresses, Egress: listsToWire(v.Egress),
		Readiness: string(v.Readiness), Protected: v.Protected, Owner: v.Owner, Network: v.Member.Network, NetworkAddress: v.Member.Address, Keyboard: v.Keyboard,
		Firmware: string(cmp.Or(v.Hardware.Firmware, types.FirmwareBIOS)), Devices: string(cmp.Or(v.Hardware.Devices, types.DevicesVirtio)), TPM: v.Hardware.TPM,
		ISOs: each(v.Hardware.Discs, func(d types.Disc) string { return d.Name }),
	}
	for _, s := range v.Snapshots {
		out.Snapshots = append(out.Snapshots, client.VMSnapshot(s))
	}
	if !v.Status.Since.IsZero() {
		out.Since = &v.Status.Since
	}
	return out
}
