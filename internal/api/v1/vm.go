package v1

import (
	"cmp"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/api/exchange"
	"github.com/cloister-dev/cloister/internal/client"
	"github.com/cloister-dev/cloister/internal/sandbox"
	"github.com/cloister-dev/cloister/internal/vms"
)

func (s *server) vmRoutes() []exchange.Route {
	return []exchange.Route{
		{Method: "GET", Path: "/v1/vms", Handle: s.listVMs},
		{Method: "POST", Path: "/v1/vms", Handle: s.createVM},
		{Method: "GET", Path: "/v1/vms/{id}", Handle: s.getVM},
		{Method: "PATCH", Path: "/v1/vms/{id}", Handle: s.updateVM},
		{Method: "DELETE", Path: "/v1/vms/{id}", Handle: s.removeVM},
		{Method: "POST", Path: "/v1/vms/{id}/actions/{action}", Handle: s.doVM},
		{Method: "POST", Path: "/v1/vms/{id}/duplicate", Handle: s.duplicateVM},
		{Method: "POST", Path: "/v1/vms/{id}/move", Handle: s.moveVM},
		{Method: "POST", Path: "/v1/vms/{id}/snapshots", Handle: s.snapshotVM},
		{Method: "DELETE", Path: "/v1/vms/{id}/snapshots/{name}", Handle: s.removeVMSnapshot},
		{Method: "POST", Path: "/v1/vms/{id}/snapshots/{name}/rollback", Handle: s.rollbackVM},
		{Method: "GET", Path: "/v1/vms/{id}/screenshot", Handle: s.vmScreenshot},
		{Method: "GET", Path: "/v1/vms/{id}/console", Handle: s.vmConsole},
		{Method: "GET", Path: "/v1/vms/{id}/screen", Handle: s.vmScreen},
		{Method: "POST", Path: "/v1/vms/{id}/tickets", Handle: s.vmTicket},
		{Method: "GET", Path: "/v1/vms/{id}/credentials", Handle: s.listVMCredentials},
		{Method: "POST", Path: "/v1/vms/{id}/credentials", Handle: s.createVMCredential},
		{Method: "DELETE", Path: "/v1/vms/{id}/credentials/{name}", Handle: s.revokeVMCredential},
		{Method: "GET", Path: "/v1/vms/{id}/ports/{port}", Handle: s.vmPort},
		{Method: "GET", Path: "/v1/orphans/vms", Handle: s.listOrphanVMs},
		{Method: "POST", Path: "/v1/orphans/vms/{id}/recover", Handle: s.recoverVM},
		{Method: "DELETE", Path: "/v1/orphans/vms/{id}", Handle: s.removeOrphanVM},
	}
}

func (s *server) listVMs(w http.ResponseWriter, r *http.Request) error {
	return exchange.JSON(w, http.StatusOK, each(s.VMs.List(r.Context()), vmToWire))
}

func (s *server) createVM(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateVM
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	exchange.Tried(r, body.Name)
	if err := exchange.CallerOf(r).CheckAttachments(0, body.Metadata); err != nil {
		return err
	}
	first := sandbox.FirstBoot{User: cmp.Or(body.User, defaultVMUser), SSHKeys: body.SSHKeys, UserData: body.UserData}
	password, err := vms.NewPassword(&first, !body.NoPassword)
	if err != nil {
		return err
	}
	v, err := s.VMs.Create(r.Context(), &vms.Request{
		First: first,
		Name:  body.Name, Image: body.Image, CPUs: body.CPUs, MemoryBytes: body.MemoryBytes, DiskBytes: body.DiskBytes, Node: body.Node, AutoStart: body.AutoStart,
		Off: body.Off, Placement: body.Placement, Metadata: body.Metadata, By: exchange.CallerOf(r).Key(),
		Ports: sandbox.Ports{Closed: body.ClosedPorts},
	})
	if err != nil {
		return err
	}
	exchange.Made(r, string(v.ID))
	return exchange.JSON(w, http.StatusCreated, client.CreatedVM{VM: vmToWire(v), Password: password})
}

// defaultVMUser is called as the user of sandboxes is.
const defaultVMUser = "user"

func (s *server) getVM(w http.ResponseWriter, r *http.Request) error {
	v, err := s.VMs.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	out := vmToWire(v)
	if exchange.CallerOf(r).Uses() {
		out.TrafficToken = s.Routing.TrafficToken(v.Box(v.Status, ""))
	}
	return exchange.JSON(w, http.StatusOK, out)
}

func (s *server) updateVM(w http.ResponseWriter, r *http.Request) error {
	var body client.UpdateVM
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	return answerVM(w)(s.VMs.Update(r.Context(), r.PathValue("id"), vms.Change{
		Name: body.Name, AutoStart: body.AutoStart, CPUs: body.CPUs, MemoryBytes: body.MemoryBytes, DiskBytes: body.DiskBytes, ClosedPorts: body.ClosedPorts,
	}))
}

func (s *server) removeVM(w http.ResponseWriter, r *http.Request) error {
	if err := s.VMs.Remove(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return exchange.Empty(w)
}

// defaultGrace is what a system gets for turning itself off.
const defaultGrace = time.Minute

func (s *server) doVM(w http.ResponseWriter, r *http.Request) error {
	var body client.VMAction
	if _, err := exchange.ReadOptional(w, r, &body); err != nil {
		return err
	}
	action, grace := sandbox.VMAction(r.PathValue("action")), defaultGrace
	if !action.Valid() {
		return sandbox.Invalidf("action %.40q: want one of %q", action, sandbox.VMActions())
	}
	if body.GraceSeconds != nil {
		var err error
		if grace, err = exchange.Seconds("grace_seconds", *body.GraceSeconds); err != nil {
			return err
		}
	}
	return answerVM(w)(s.VMs.Do(r.Context(), r.PathValue("id"), action, grace))
}

func (s *server) duplicateVM(w http.ResponseWriter, r *http.Request) error {
	var body client.DuplicateVM
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	exchange.Tried(r, body.Name)
	if err := exchange.CallerOf(r).CheckAttachments(0, body.Metadata); err != nil {
		return err
	}
	v, err := s.VMs.Duplicate(r.Context(), r.PathValue("id"), &vms.Request{
		Name: body.Name, Node: body.Node, Placement: body.Placement, Off: body.Off, Metadata: body.Metadata, By: exchange.CallerOf(r).Key(),
	})
	if err != nil {
		return err
	}
	exchange.Made(r, string(v.ID))
	return exchange.JSON(w, http.StatusCreated, vmToWire(v))
}

func (s *server) moveVM(w http.ResponseWriter, r *http.Request) error {
	var body client.MoveVM
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	return answerVM(w)(s.VMs.Move(r.Context(), r.PathValue("id"), body.Node))
}

func (s *server) snapshotVM(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateVMSnapshot
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	return answerVM(w)(s.VMs.Snapshot(r.Context(), r.PathValue("id"), body.Name, "create"))
}

func (s *server) rollbackVM(w http.ResponseWriter, r *http.Request) error {
	return answerVM(w)(s.VMs.Snapshot(r.Context(), r.PathValue("id"), r.PathValue("name"), "rollback"))
}

func (s *server) removeVMSnapshot(w http.ResponseWriter, r *http.Request) error {
	return answerVM(w)(s.VMs.Snapshot(r.Context(), r.PathValue("id"), r.PathValue("name"), "remove"))
}

func (s *server) vmScreenshot(w http.ResponseWriter, r *http.Request) error {
	picture, err := s.VMs.Screenshot(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return exchange.Bytes(w, http.StatusOK, "image/png", picture)
}

func (s *server) listOrphanVMs(w http.ResponseWriter, r *http.Request) error {
	return exchange.JSON(w, http.StatusOK, each(s.VMs.Orphans(r.Context()), vmToWire))
}

func (s *server) recoverVM(w http.ResponseWriter, r *http.Request) error {
	var body client.RecoverVM
	if _, err := exchange.ReadOptional(w, r, &body); err != nil {
		return err
	}
	return answerVM(w)(s.VMs.Recover(r.Context(), r.PathValue("id"), body.Name))
}

func (s *server) removeOrphanVM(w http.ResponseWriter, r *http.Request) error {
	if err := s.VMs.Clean(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return exchange.Empty(w)
}

func answerVM(w http.ResponseWriter) func(vms.VM, error) error {
	return func(v vms.VM, err error) error {
		if err != nil {
			return err
		}
		return exchange.JSON(w, http.StatusOK, vmToWire(v))
	}
}

func vmToWire(v vms.VM) client.VM {
	out := client.VM{
		ID: string(v.ID), Name: v.Name, Project: v.Project.String(), State: string(v.Status.State), Reason: v.Status.Reason, NodeID: string(v.Node), Accel: v.Accel,
		Image: v.ImageName, CPUs: v.CPUs, MemoryBytes: v.MemoryBytes, DiskBytes: v.DiskBytes, AutoStart: v.AutoStart, CreatedAt: v.CreatedAt, CreatedBy: v.CreatedBy,
		ClosedPorts: v.Ports == nil || v.Ports.Closed, User: v.User, Addresses: v.Addresses,
	}
	for _, s := range v.Snapshots {
		out.Snapshots = append(out.Snapshots, client.VMSnapshot(s))
	}
	if !v.Status.Since.IsZero() {
		out.Since = &v.Status.Since
	}
	return out
}
