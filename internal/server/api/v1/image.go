package v1

import (
	"io"
	"net/http"
	"slices"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/vms/catalog"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// imageHandler serves VM images.
type imageHandler struct {
	images    *vmimages.Manager
	workshops *workshop.Manager
	vms       *vms.Manager
}

func imageRoutes(s *server.Server) []httpio.Route {
	h := &imageHandler{images: s.VMImages, workshops: s.Workshops, vms: s.VMs}
	imageParam := httpio.PathParam("id", "Image name.")
	return httpio.Group("VM images", []httpio.Route{
		{
			Method: "GET", Path: "/v1/images", Handle: h.list, Permission: rbac.ViewProject,
			ID: "listImages", Summary: "List VM images by name.",
			Responses: httpio.OK[[]client.DiskImage](),
		},
		{
			Method: "POST", Path: "/v1/images", Handle: h.create, Permission: rbac.UseProject,
			ID: "createImage", Summary: "Create a VM image from an uploaded file, a URL, the catalog, a Debian suite or a stopped VM.",
			Description: "The status is 202 while the image is being created; GET /v1/images/{id} reports the progress.",
			Request:     httpio.JSONBody[client.CreateDiskImageRequest](), Responses: slices.Concat(httpio.Created[client.DiskImage](), httpio.Accepted[client.DiskImage]()), Errors: []int{400, 404, 409},
		},
		{
			Method: "GET", Path: "/v1/images/{id}", Handle: h.get, Permission: rbac.ViewProject,
			ID: "getImage", Summary: "Get a VM image.",
			Params:    []httpio.Param{imageParam},
			Responses: httpio.OK[client.DiskImage](), Errors: []int{404},
		},
		{
			Method: "GET", Path: "/v1/images/{id}/export", Handle: h.export, Permission: rbac.UseProject, Flags: httpio.Interactive,
			ID: "exportImage", Summary: "Download a VM image as a qcow2 file, or an ISO image unchanged.",
			Params:    []httpio.Param{imageParam},
			Responses: httpio.Raw("application/octet-stream"), Errors: []int{404, 409, 501},
		},
		{
			Method: "GET", Path: "/v1/image-catalog", Handle: listCatalog, Permission: rbac.ViewProject,
			ID: "listCatalogImages", Summary: "List the cloud images that can be imported by name.",
			Responses: httpio.OK[[]client.CatalogImage](),
		},
		{
			Method: "DELETE", Path: "/v1/images/{id}", Handle: h.delete, Permission: rbac.UseProject,
			ID: "removeImage", Summary: "Delete a VM image.",
			Description: "VMs that were created from it are not affected.",
			Params:      []httpio.Param{imageParam},
			Responses:   httpio.NoContent(), Errors: []int{404},
		},
	})
}

func (h *imageHandler) list(w http.ResponseWriter, r *http.Request) error {
	return httpio.JSON(w, http.StatusOK, each(h.images.List(r.Context()), imageToWire))
}

func (h *imageHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateDiskImageRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	caller := httpio.CallerOf(r)
	var disk *vmimages.Disk
	if body.VM != "" {
		err := caller.Rights.Require("use", "vms") // the image reveals the VM's files
		if err != nil {
			return err
		}
		if disk, err = h.vms.Disk(r.Context(), body.VM); err != nil {
			return err
		}
	}
	im, err := h.images.Create(r.Context(), vmimages.Request{
		Disk: disk, Catalog: body.Catalog, Checksums: body.Checksums,
		Name: body.Name, Family: body.Family, Version: body.Version, File: body.File, URL: body.URL, Debian: body.Debian,
		By: caller.Key(), Anywhere: caller.Role.Covers(types.KeyAdmin),
	})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, im.Name)
	status := http.StatusCreated
	if im.State != vmimages.Ready {
		status = http.StatusAccepted
	}
	return httpio.JSON(w, status, imageToWire(im))
}

func (h *imageHandler) get(w http.ResponseWriter, r *http.Request) error {
	im, err := h.images.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, imageToWire(im))
}

func (h *imageHandler) export(w http.ResponseWriter, r *http.Request) error {
	return h.images.Export(r.Context(), r.PathValue("id"), func(name string, content io.Reader) error { return sendFile(w, r, name, content) })
}

func listCatalog(w http.ResponseWriter, _ *http.Request) error {
	return httpio.JSON(w, http.StatusOK, each(catalog.All(), func(e catalog.Entry) client.CatalogImage { return client.CatalogImage(e) }))
}

func (h *imageHandler) delete(w http.ResponseWriter, r *http.Request) error {
	for _, name := range h.images.SoleNames(r.Context(), r.PathValue("id")) {
		if err := h.workshops.CheckUnused(r.Context(), name); err != nil {
			return err
		}
	}
	if err := h.images.Delete(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func imageToWire(im vmimages.Image) client.DiskImage {
	return client.DiskImage{
		Name: im.Name, Project: im.Project.String(), Family: im.Family, Version: im.Version, Digest: im.Digest, Format: string(im.Format), Bytes: im.Bytes, DiskBytes: im.DiskBytes, CreatedAt: im.CreatedAt, CreatedBy: im.CreatedBy,
		State: string(im.State), Reason: im.Reason, Progress: im.Progress, Kind: string(im.Kind), Firmware: string(im.Hardware.Firmware),
	}
}
