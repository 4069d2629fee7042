package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// volumeHandler serves volumes.
type volumeHandler struct {
	volumes *volumes.Manager
	nodes   *nodes.Manager
}

func volumeRoutes(s *server.Server) []httpio.Route {
	h := &volumeHandler{volumes: s.Volumes, nodes: s.Nodes}
	volumeParam := httpio.PathParam("id", "Volume name or ID.")
	return httpio.Group("Volumes", []httpio.Route{
		{
			Method: "GET", Path: "/v1/volumes", Handle: h.list, Permission: rbac.ViewProject,
			ID: "listVolumes", Summary: "List volumes by name.",
			Responses: httpio.OK[[]client.Volume](),
		},
		{
			Method: "POST", Path: "/v1/volumes", Handle: h.create, Permission: rbac.UseProject,
			ID: "createVolume", Summary: "Create a volume.",
			Description: "A volume outlives the sandboxes that mount it. Only an administrator of the cluster may set host_path.",
			Request:     httpio.JSONBody[client.CreateVolumeRequest](), Responses: httpio.Created[client.Volume](), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/volumes/{id}", Handle: h.get, Permission: rbac.ViewProject,
			ID: "getVolume", Summary: "Get a volume.",
			Params:    []httpio.Param{volumeParam},
			Responses: httpio.OK[client.Volume](), Errors: []int{404},
		},
		{
			Method: "PATCH", Path: "/v1/volumes/{id}", Handle: h.update, Permission: rbac.UseProject,
			ID: "updateVolume", Summary: "Grow a volume that has a size limit.",
			Params:  []httpio.Param{volumeParam},
			Request: httpio.JSONBody[client.UpdateVolumeRequest](), Responses: httpio.OK[client.Volume](), Errors: []int{400, 404, 409, 501, 503},
		},
		{
			Method: "DELETE", Path: "/v1/volumes/{id}", Handle: h.delete, Permission: rbac.UseProject,
			ID: "removeVolume", Summary: "Delete a volume and its files.",
			Description: "The files of a host directory are not deleted.",
			Params:      []httpio.Param{volumeParam},
			Responses:   httpio.NoContent(), Errors: []int{404, 409, 503},
		},
		{
			Method: "POST", Path: "/v1/volumes/{id}/recover", Handle: h.recover, Permission: rbac.UseProject,
			ID: "recoverVolume", Summary: "Recover a volume from a lost node.",
			Description: "Another node restores the volume from its last backup. Sandboxes that mount it are killed.",
			Params:      []httpio.Param{volumeParam},
			Responses:   httpio.OK[client.Volume](), Errors: []int{404, 409, 501, 503},
		},
		{
			Method: "POST", Path: "/v1/volumes/{id}/rotate-token", Handle: h.rotateToken, Permission: rbac.UseProject,
			ID: "rotateVolumeToken", Summary: "Invalidate all tokens of a volume.",
			Description: "The response contains a new token.",
			Params:      []httpio.Param{volumeParam},
			Responses:   httpio.OK[client.Volume](), Errors: []int{404, 501},
		},
		{
			Method: "POST", Path: "/v1/volumes/{id}/move", Handle: h.move, Permission: rbac.OperateCluster,
			ID: "moveVolume", Summary: "Move a node-local volume to another node.",
			Description: "The volume cannot be mounted during the move.",
			Params:      []httpio.Param{httpio.PathParam("id", "Volume ID.")},
			Request:     httpio.JSONBody[client.MoveVolumeRequest](), Responses: httpio.OK[client.Volume](), Errors: []int{400, 404, 409, 501, 503},
		},
	})
}

func (h *volumeHandler) list(w http.ResponseWriter, r *http.Request) error {
	return httpio.JSON(w, http.StatusOK, each(h.volumes.List(r.Context()), volumeToWire))
}

func (h *volumeHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateVolumeRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	if body.From != "" { // the copy contains the files of the source
		if err := httpio.CallerOf(r).Rights.Require("use", "volumes"); err != nil {
			return err
		}
	}
	host, err := h.hostDirOf(r, &body)
	if err != nil {
		return err
	}
	v, err := h.volumes.Create(r.Context(), volumes.Request{
		Name: body.Name, Class: body.Class, SizeBytes: body.SizeBytes, Shared: body.Shared, From: body.From, Snapshot: body.Snapshot, Host: host, By: httpio.CallerOf(r).Key(),
	})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(v.ID))
	return httpio.JSON(w, http.StatusCreated, volumeToWire(volumes.Volume{Volume: v}))
}

// hostDirOf returns the host directory that a request offers, if any. Errors: ErrDenied, ErrNotFound for the node.
func (h *volumeHandler) hostDirOf(r *http.Request, body *client.CreateVolumeRequest) (types.HostDir, error) {
	host := types.HostDir{Path: body.HostPath, Node: types.NodeID(body.Node), ReadOnly: body.ReadOnly, Owner: body.Owner}
	if host.Path == "" {
		return host, nil
	}
	if httpio.CallerOf(r).Rights.Require("change", "projects") != nil {
		return host, errdefs.Deniedf("only an administrator of the cluster can offer a host directory")
	}
	if body.Node == "" {
		return host, nil
	}
	n, err := h.nodes.GetNode(r.Context(), body.Node)
	host.Node = n.ID
	return host, err
}

func (h *volumeHandler) get(w http.ResponseWriter, r *http.Request) error {
	v, err := h.volumes.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return h.write(w, r, &v)
}

func (h *volumeHandler) rotateToken(w http.ResponseWriter, r *http.Request) error {
	v, err := h.volumes.RotateToken(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return h.write(w, r, &v)
}

// write responds with a volume, including a token if the caller may use it.
func (h *volumeHandler) write(w http.ResponseWriter, r *http.Request, v *volumes.Volume) error {
	out := volumeToWire(*v)
	if caller := httpio.CallerOf(r); caller.MayUse() {
		out.Token = h.volumes.Token(&v.Volume, caller.KeyID)
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func (h *volumeHandler) update(w http.ResponseWriter, r *http.Request) error {
	var body client.UpdateVolumeRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	v, err := h.volumes.Resize(r.Context(), r.PathValue("id"), body.SizeBytes)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, volumeToWire(v))
}

func (h *volumeHandler) delete(w http.ResponseWriter, r *http.Request) error {
	if err := h.volumes.Remove(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *volumeHandler) recover(w http.ResponseWriter, r *http.Request) error {
	v, err := h.volumes.Recover(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, volumeToWire(v))
}

func (h *volumeHandler) move(w http.ResponseWriter, r *http.Request) error {
	var body client.MoveVolumeRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	to := types.NodeID("")
	if body.Node != "" {
		n, err := h.nodes.GetNode(r.Context(), body.Node)
		if err != nil {
			return err
		}
		to = n.ID
	}
	v, err := h.volumes.Move(r.Context(), r.PathValue("id"), to)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, volumeToWire(v))
}

func volumeToWire(v volumes.Volume) client.Volume {
	out := client.Volume{
		ID: string(v.ID), Name: v.Name, Project: v.Project.String(), Class: v.Class, NodeID: string(v.Node), SizeBytes: v.SizeBytes, Snapshot: v.Snapshot, Shared: v.Shared,
		CreatedAt: v.CreatedAt, CreatedBy: v.CreatedBy, CopiedAt: v.CopiedAt, CopyError: v.CopyError,
	}
	if host := v.HostDir(); host.Path != "" {
		out.HostPath, out.NodeID, out.ReadOnly, out.Owner = host.Path, string(host.Node), host.ReadOnly, host.Owner
	}
	if v.Moving != nil {
		out.MovingTo, out.MovedBytes = string(v.Moving.To), v.Moving.Bytes()
	}
	for _, u := range v.Users {
		out.MountedBy = append(out.MountedBy, string(u.Sandbox))
	}
	return out
}

func mountToWire(m types.VolumeMount) client.VolumeMount {
	return client.VolumeMount{Volume: m.Name, Path: m.Path, ReadOnly: m.ReadOnly, SubPath: m.SubPath}
}

func mountFromWire(m client.VolumeMount) volumes.MountRequest { return volumes.MountRequest(m) }
