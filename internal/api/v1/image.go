package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/api/exchange"
	"github.com/cloister-dev/cloister/internal/client"
	"github.com/cloister-dev/cloister/internal/diskimage"
	"github.com/cloister-dev/cloister/internal/sandbox"
)

func (s *server) imageRoutes() []exchange.Route {
	return []exchange.Route{
		{Method: "GET", Path: "/v1/images", Handle: s.listImages},
		{Method: "POST", Path: "/v1/images", Handle: s.createImage},
		{Method: "GET", Path: "/v1/images/{id}", Handle: s.getImage},
		{Method: "DELETE", Path: "/v1/images/{id}", Handle: s.removeImage},
	}
}

func (s *server) listImages(w http.ResponseWriter, r *http.Request) error {
	return exchange.JSON(w, http.StatusOK, each(s.Images.List(r.Context()), imageToWire))
}

func (s *server) createImage(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateDiskImage
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	exchange.Tried(r, body.Name)
	caller := exchange.CallerOf(r)
	im, err := s.Images.Add(r.Context(), diskimage.Request{
		Name: body.Name, Family: body.Family, Version: body.Version, File: body.File, URL: body.URL, Debian: body.Debian,
		By: caller.Key(), Anywhere: caller.Role.Covers(sandbox.KeyAdmin),
	})
	if err != nil {
		return err
	}
	exchange.Made(r, im.Name)
	status := http.StatusCreated
	if im.State != diskimage.Ready {
		status = http.StatusAccepted
	}
	return exchange.JSON(w, status, imageToWire(im))
}

func (s *server) getImage(w http.ResponseWriter, r *http.Request) error {
	im, err := s.Images.Show(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return exchange.JSON(w, http.StatusOK, imageToWire(im))
}

func (s *server) removeImage(w http.ResponseWriter, r *http.Request) error {
	for _, name := range s.Images.SoleNames(r.Context(), r.PathValue("id")) {
		if err := s.Workshops.CheckUnused(r.Context(), name); err != nil {
			return err
		}
	}
	if err := s.Images.Remove(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return exchange.Empty(w)
}

func imageToWire(im diskimage.Image) client.DiskImage {
	return client.DiskImage{
		Name: im.Name, Project: im.Project.String(), Family: im.Family, Version: im.Version, Digest: im.Digest, Format: string(im.Format), Bytes: im.Bytes, DiskBytes: im.DiskBytes, CreatedAt: im.CreatedAt, CreatedBy: im.CreatedBy,
		State: string(im.State), Reason: im.Reason, Progress: im.Progress,
	}
}
