package e2b

import (
	"errors"
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// volumeHandler serves volumes and their files.
type volumeHandler struct {
	volumes *volumes.Manager
}

func volumeRoutes(s *server.Server) []httpio.Route {
	h := &volumeHandler{volumes: s.Volumes}
	return []httpio.Route{
		{Method: "GET", Path: "/volumes", Handle: h.list, Permission: rbac.ViewProject, Summary: "List volumes."},
		{Method: "POST", Path: "/volumes", Handle: h.create, Permission: rbac.UseProject, Summary: "Create a volume.", Request: httpio.JSONBody[volumeBody]()},
		{Method: "GET", Path: "/volumes/{id}", Handle: h.get, Permission: rbac.UseProject, Summary: "Get a volume and its token."},
		{Method: "DELETE", Path: "/volumes/{id}", Handle: h.delete, Permission: rbac.UseProject, Summary: "Delete a volume."},
		{Method: "GET", Path: "/volumecontent/{id}/dir", Handle: h.content("dir"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "List a directory."},
		{Method: "POST", Path: "/volumecontent/{id}/dir", Handle: h.content("dir"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "Create a directory."},
		{Method: "GET", Path: "/volumecontent/{id}/file", Handle: h.content("file"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "Download a file."},
		{Method: "PUT", Path: "/volumecontent/{id}/file", Handle: h.content("file"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "Upload a file."},
		{Method: "GET", Path: "/volumecontent/{id}/tree", Handle: h.content("tree"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "Download a directory tree as an archive."},
		{Method: "PUT", Path: "/volumecontent/{id}/tree", Handle: h.content("tree"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "Upload a directory tree as an archive."},
		{Method: "GET", Path: "/volumecontent/{id}/path", Handle: h.content("path"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "Get the attributes of a file or directory."},
		{Method: "PATCH", Path: "/volumecontent/{id}/path", Handle: h.content("path"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "Change the attributes of a file or directory."},
		{Method: "DELETE", Path: "/volumecontent/{id}/path", Handle: h.content("path"), Permission: rbac.Public, Flags: httpio.VolumeToken, Summary: "Delete a file or directory."},
	}
}

// volumeWire is an entry in a list of volumes.
type volumeWire struct {
	VolumeID string `json:"volumeID"`
	Name     string `json:"name"`
}

// openVolumeWire is a volume with its token.
type openVolumeWire struct {
	volumeWire
	Token string `json:"token"`
}

func (h *volumeHandler) withToken(r *http.Request, v types.Volume) openVolumeWire {
	return openVolumeWire{volumeWire: volumeToWire(v), Token: h.volumes.Token(&v, httpio.CallerOf(r).KeyID)}
}

func volumeToWire(v types.Volume) volumeWire {
	return volumeWire{VolumeID: string(v.ID), Name: v.Name}
}

// mountWire is a volume mount. ReadOnly is a Cloister extension.
type mountWire struct {
	Name     string `json:"name"`
	Path     string `json:"path"`
	ReadOnly bool   `json:"readOnly,omitempty"`
}

func (h *volumeHandler) list(w http.ResponseWriter, r *http.Request) error {
	all := h.volumes.List(r.Context())
	out := make([]volumeWire, 0, len(all))
	for _, v := range all {
		out = append(out, volumeToWire(v.Volume))
	}
	return httpio.JSON(w, http.StatusOK, out)
}

type volumeBody struct {
	Name string `json:"name"`
}

func (h *volumeHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body volumeBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	v, err := h.volumes.Create(r.Context(), volumes.Request{Name: body.Name, PreferShared: true, By: httpio.CallerOf(r).Key()})
	if taken, ok := errors.AsType[*types.VolumeExistsError](err); ok { // E2B's API has no 409 here
		return errdefs.Invalidf("%v", taken)
	}
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(v.ID))
	return httpio.JSON(w, http.StatusCreated, h.withToken(r, v))
}

func (h *volumeHandler) get(w http.ResponseWriter, r *http.Request) error {
	v, err := h.volumes.GetRecord(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, h.withToken(r, v))
}

func (h *volumeHandler) delete(w http.ResponseWriter, r *http.Request) error {
	if err := h.volumes.Remove(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}
