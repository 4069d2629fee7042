package v1

import (
	"errors"
	"math"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// buildHandler serves builds and uploads.
type buildHandler struct {
	templates *templates.Manager
}

func buildRoutes(s *server.Server) []httpio.Route {
	h := &buildHandler{templates: s.Templates}
	buildParam := httpio.PathParam("id", "Build ID.")
	hashParam := httpio.PathParam("hash", "File name: 1 to 128 characters from a-z, 0-9 and '-'.")
	return httpio.Group("Builds and uploads", []httpio.Route{
		{
			Method: "GET", Path: "/v1/builds/{id}", Handle: h.get, Permission: rbac.ViewProject,
			ID: "getBuild", Summary: "Get a build and its log.",
			Params: []httpio.Param{
				buildParam,
				httpio.QueryParam[int]("offset", "Number of log entries to skip.").AtMost(math.MaxInt32),
				httpio.QueryParam[int]("wait", "Seconds to wait for new entries.").AtMost(maxWait),
			},
			Responses: httpio.OK[client.Build](), Errors: []int{400, 404, 503},
		},
		{
			Method: "DELETE", Path: "/v1/builds/{id}", Handle: h.cancel, Permission: rbac.UseProject,
			ID: "cancelBuild", Summary: "Cancel a running build or push.",
			Params:    []httpio.Param{buildParam},
			Responses: httpio.NoContent(), Errors: []int{404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/files/{hash}", Handle: h.getFile, Permission: rbac.UseProject,
			ID: "getFile", Summary: "Get the upload progress of a file that build steps copy from.",
			Params:    []httpio.Param{hashParam},
			Responses: httpio.OK[client.Upload](), Errors: []int{400},
		},
		{
			Method: "PUT", Path: "/v1/files/{hash}", Handle: h.putFile, Permission: rbac.UseProject, Flags: httpio.Streams,
			ID: "putFile", Summary: "Upload a part of a file.",
			Description: "A complete file is never replaced. The status is 507 if the server's disk is full.",
			Params: []httpio.Param{
				hashParam,
				httpio.QueryParam[int64]("offset", "Offset of the part: the number of bytes uploaded so far, or 0 to start over.").AtMost(math.MaxInt64 / 2),
				httpio.QueryParam[bool]("complete", "Marks the last part."),
			},
			Request: httpio.RawBody(), Responses: httpio.OK[client.Upload](), Errors: []int{400, 409, 507},
		},
	})
}

// maxWait limits how long a request waits for a build to change, in seconds.
const maxWait = 60

// get responds immediately if the build is done or has log entries after offset. Otherwise it waits up to wait seconds.
func (h *buildHandler) get(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	offset, err := httpio.Int(values, "offset", 0, math.MaxInt32, 0)
	if err != nil {
		return err
	}
	wait, err := httpio.Int(values, "wait", 0, maxWait, 0)
	if err != nil {
		return err
	}
	b, err := h.templates.GetBuild(r.Context(), templates.BuildQuery{
		ID: r.PathValue("id"), Offset: int32(offset), Wait: time.Duration(wait) * time.Second, //nolint:gosec // bounded above
	})
	if err != nil {
		return err
	}
	b.Result = redactBuild(r, b.Result)
	return httpio.JSON(w, http.StatusOK, buildToWire(b))
}

func (h *buildHandler) cancel(w http.ResponseWriter, r *http.Request) error {
	if err := h.templates.CancelBuild(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *buildHandler) getFile(w http.ResponseWriter, r *http.Request) error {
	up, err := h.templates.GetUpload(r.Context(), r.PathValue("hash"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.Upload(up))
}

// putFile stores a part of a file. A full disk is 507 rather than 503, because a retry does not help.
func (h *buildHandler) putFile(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	offset, err := httpio.Int(values, "offset", 0, math.MaxInt64/2, 0)
	if err != nil {
		return err
	}
	complete, err := httpio.Bool(values, "complete")
	if err != nil {
		return err
	}
	up, err := h.templates.AppendUpload(r.Context(), templates.UploadPart{
		Hash: r.PathValue("hash"), Offset: offset, Size: r.ContentLength, Body: httpio.SlowBody(w, r), Complete: complete,
	})
	if errors.Is(err, templates.ErrNoSpace) {
		httpio.FailWith(w, http.StatusInsufficientStorage, err.Error())
		return nil
	}
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.Upload(up))
}
