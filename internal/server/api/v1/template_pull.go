package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/imagecache"
)

// pullHandler serves the pulls of image names.
type pullHandler struct{ images *imagecache.Cache }

func pullRoutes(s *server.Server) []httpio.Route {
	h := &pullHandler{images: s.Images}
	return httpio.Group("Templates", []httpio.Route{
		{
			Method: "POST", Path: "/v1/templates/pull", Handle: h.pull, Permission: rbac.UseProject,
			ID: "pullImage", Summary: "Pull an image name, unless the cached image matches its registry.",
			Description: "Poll GET /v1/builds/{id} with the returned build_id. Concurrent pulls and creates share one build.",
			Request:     httpio.JSONBody[client.PullImageRequest](), Responses: httpio.Accepted[client.StartedBuild](), Errors: []int{400, 404, 429, 503},
		},
	})
}

func (h *pullHandler) pull(w http.ResponseWriter, r *http.Request) error {
	var body client.PullImageRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Image)
	p, err := h.images.Pull(r.Context(), body.Image, httpio.CallerOf(r).Role)
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(p.Template), p.Build)
	return httpio.JSON(w, http.StatusAccepted, client.StartedBuild{TemplateID: string(p.Template), BuildID: p.Build})
}
