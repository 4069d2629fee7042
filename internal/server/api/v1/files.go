package v1

import (
	"context"
	"io"
	"math"
	"mime"
	"net/http"
	"path"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// guestHandler serves sandbox files and terminals.
type guestHandler struct {
	guests    *guestio.Connector
	workshops *workshop.Manager
}

//nolint:funlen // a table
func guestRoutes(s *server.Server) []httpio.Route {
	h := &guestHandler{guests: s.GuestIO, workshops: s.Workshops}
	sandboxParam := httpio.PathParam("id", "Sandbox ID.")
	guestUserParam := httpio.QueryParam[string]("user", "User to act as. Default: the template's user.")
	filePathParam := httpio.QueryParam[string]("path", "File path. A relative path starts at the user's home directory.").Require()
	return httpio.Group("Sandbox files and terminals", []httpio.Route{
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/terminal", Handle: h.terminal, Permission: rbac.UseProject, Flags: httpio.Interactive | httpio.ParticipantGuest,
			ID: "openTerminal", Summary: "Open a terminal over a WebSocket.",
			Description: "Binary messages carry the terminal's input and output. Text messages carry a TerminalSize from the client or a TerminalNews from the server. " +
				"The shell keeps running if the connection is lost, and exits when the client closes it with code 1000.",
			Params: []httpio.Param{
				sandboxParam,
				httpio.QueryParam[int]("columns", "Terminal width. Default: 80.").AtMost(math.MaxUint16),
				httpio.QueryParam[int]("rows", "Terminal height. Default: 24.").AtMost(math.MaxUint16 - 1),
				httpio.QueryParam[int]("process", "Reattach to the terminal that reported this process ID.").AtMost(math.MaxInt32),
				httpio.QueryParam[int]("offset", "With process: continue after this many bytes of output. A larger offset in the first message means that output was dropped.").AtMost(maxTerminalOffset),
				httpio.QueryParam[string]("replay", "If set to any value, a workshop participant first receives the terminal's earlier output."),
				guestUserParam,
			},
			Responses: httpio.WebSocket(), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/screen", Handle: h.screen, Permission: rbac.UseProject, Flags: httpio.Interactive,
			ID: "openSandboxScreen", Summary: "Connect to the sandbox's VNC server on port 5900 over a WebSocket.",
			Params: []httpio.Param{sandboxParam}, Responses: httpio.WebSocket(), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/ports", Handle: h.listPorts, Permission: rbac.UseProject, Flags: httpio.ParticipantGuest,
			ID: "listPorts", Summary: "List the listening TCP ports of a running sandbox, in ascending order.",
			Description: "The request neither resumes the sandbox nor counts as activity.",
			Params:      []httpio.Param{sandboxParam},
			Responses:   httpio.OK[[]int](), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/entries", Handle: h.withGuest(listEntries), Permission: rbac.UseProject, Flags: httpio.ParticipantGuest,
			ID: "listEntries", Summary: "List a directory.",
			Params:    []httpio.Param{sandboxParam, httpio.QueryParam[string]("path", "Directory path. Default: the user's home directory."), guestUserParam},
			Responses: httpio.OK[client.Directory](), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/files", Handle: h.withGuest(readFile), Permission: rbac.UseProject, Flags: httpio.ParticipantGuest,
			ID: "readFile", Summary: "Download a file.",
			Description: "The file is sent as an attachment, so that browsers neither display nor execute it. Range requests are supported.",
			Params:      []httpio.Param{sandboxParam, filePathParam, guestUserParam},
			Responses:   httpio.Raw("application/octet-stream"), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "PUT", Path: "/v1/sandboxes/{id}/files", Handle: h.withGuest(writeFile), Permission: rbac.UseProject, Flags: httpio.Streams | httpio.ParticipantGuest,
			ID: "writeFile", Summary: "Write a file, create a directory, or move either.",
			Description: "Creates or replaces the file with the request body, and creates missing parent directories. A path that ends in a slash creates a directory.",
			Params: []httpio.Param{
				sandboxParam,
				filePathParam,
				httpio.QueryParam[string]("from", "Move this file or directory to path. The body is ignored."),
				guestUserParam,
			},
			Request: httpio.RawBody().OrEmpty(), Responses: httpio.NoContent(), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "DELETE", Path: "/v1/sandboxes/{id}/files", Handle: h.withGuest(removeFile), Permission: rbac.UseProject, Flags: httpio.ParticipantGuest,
			ID: "removeFile", Summary: "Delete a file, or a directory recursively.",
			Params:    []httpio.Param{sandboxParam, filePathParam, guestUserParam},
			Responses: httpio.NoContent(), Errors: []int{400, 404, 409, 503},
		},
	})
}

func (h *guestHandler) screen(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	return proxyWebSocket(w, r, func(ctx context.Context) (io.ReadWriteCloser, error) { return h.guests.Screen(ctx, id) })
}

func (h *guestHandler) listPorts(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	ports, err := h.guests.Ports(r.Context(), id)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, ports)
}

// fileRequest is a request for a path in a sandbox.
type fileRequest struct {
	*guestio.Guest

	path string
	// from is the source path of a move.
	from string
}

// withGuest returns a handler that connects to the sandbox's guest agent and then calls answer.
func (h *guestHandler) withGuest(answer func(http.ResponseWriter, *http.Request, fileRequest) error) httpio.Handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		id, err := sandboxID(r)
		if err != nil {
			return err
		}
		q, err := httpio.Query(r)
		if err != nil {
			return err
		}
		guest, err := h.guests.Open(r.Context(), id, q.Get("user"))
		if err != nil {
			return err
		}
		defer guest.Close()
		return answer(w, r, fileRequest{guest, q.Get("path"), q.Get("from")})
	}
}

func listEntries(w http.ResponseWriter, r *http.Request, at fileRequest) error {
	dir, entries, err := at.List(r.Context(), at.path)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.Directory{Path: dir, Entries: each(entries, func(e guestio.Entry) client.DirEntry { return client.DirEntry(e) })})
}

// readFile sends a file as an attachment, so that a browser neither displays nor executes the untrusted content.
func readFile(w http.ResponseWriter, r *http.Request, at fileRequest) error {
	file, err := at.Read(r.Context(), at.path, r.Header)
	if err != nil {
		return err
	}
	defer func() { _ = file.Body.Close() }() // only read from
	h := w.Header()
	for _, name := range []string{"Content-Length", "Content-Range", "Accept-Ranges", "Last-Modified"} {
		if v := file.Header.Get(name); v != "" {
			h.Set(name, v)
		}
	}
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": strings.ToValidUTF8(path.Base(at.path), "_")}))
	h.Set("Content-Security-Policy", "sandbox; default-src 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	w.WriteHeader(file.StatusCode)
	if r.Method == http.MethodHead {
		return nil
	}
	if _, err := io.Copy(w, file.Body); err != nil {
		panic(http.ErrAbortHandler) // the response has started, so only an abort can signal the error
	}
	return nil
}

// writeFile moves a file if from is set, creates a directory if the path ends in a slash, and otherwise writes the body to a file.
func writeFile(w http.ResponseWriter, r *http.Request, at fileRequest) error {
	var err error
	switch {
	case at.from != "":
		err = at.Move(r.Context(), at.from, at.path)
	case strings.HasSuffix(at.path, "/"):
		err = at.MakeDir(r.Context(), at.path)
	default:
		err = at.Write(r.Context(), at.path, httpio.SlowBody(w, r), r.ContentLength)
	}
	if err != nil {
		return err
	}
	return httpio.Empty(w)
}

func removeFile(w http.ResponseWriter, r *http.Request, at fileRequest) error {
	if err := at.Remove(r.Context(), at.path); err != nil {
		return err
	}
	return httpio.Empty(w)
}
