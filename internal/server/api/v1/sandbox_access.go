package v1

import (
	"context"
	"net/http"
	"strconv"
	"strings"

	"github.com/coder/websocket"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// sandboxAccessHandler serves TCP and SSH connections into sandboxes.
type sandboxAccessHandler struct{ guests *guestio.Connector }

func sandboxAccessRoutes(s *server.Server) []httpio.Route {
	h := &sandboxAccessHandler{guests: s.GuestIO}
	sandboxParam := httpio.PathParam("id", "Sandbox ID.")
	return httpio.Group("Sandbox connections", []httpio.Route{
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/ports/{port}", Handle: h.dial, Permission: rbac.UseProject, Flags: httpio.Interactive,
			ID: "openSandboxPort", Summary: "Connect to a TCP port of a sandbox over a WebSocket.",
			Description: "Binary messages carry the data, and may be empty. Each side ends its data with the text message `EOF`, and can still receive. " +
				"The connection counts as activity, and resumes a sandbox that has auto-resume enabled.",
			Params:    []httpio.Param{sandboxParam, httpio.PathParam("port", "Port number, except those of the guest agent and the code interpreter.")},
			Responses: httpio.WebSocket(), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/sandboxes/{id}/ssh", Handle: h.ssh, Permission: rbac.UseProject, Flags: httpio.Interactive,
			ID: "openSandboxSSH", Summary: "Open an SSH connection to a sandbox over a WebSocket.",
			Description: "The messages are those of GET /v1/sandboxes/{id}/ports/{port}. " +
				"The SSH server requires no authentication, ignores the SSH user name, and has a new host key for each connection.",
			Params:    []httpio.Param{sandboxParam, httpio.QueryParam[string]("user", "User to log in as. Default: the template's user.")},
			Responses: httpio.WebSocket(), Errors: []int{400, 404, 409, 503},
		},
	})
}

func (h *sandboxAccessHandler) dial(w http.ResponseWriter, r *http.Request) error {
	return serveTunnel(w, r, func(ctx context.Context, id types.SandboxID) (*guestio.Conn, error) {
		port, err := strconv.ParseUint(r.PathValue("port"), 10, 16)
		if err != nil || port == 0 {
			return nil, errdefs.Invalidf("port %.20q: expected 1 to 65535", r.PathValue("port"))
		}
		return h.guests.DialPort(ctx, id, uint16(port))
	})
}

func (h *sandboxAccessHandler) ssh(w http.ResponseWriter, r *http.Request) error {
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	return serveTunnel(w, r, func(ctx context.Context, id types.SandboxID) (*guestio.Conn, error) {
		return h.guests.DialSSH(ctx, id, q.Get("user"))
	})
}

// serveTunnel upgrades a request to a WebSocket that carries a connection into its sandbox.
func serveTunnel(w http.ResponseWriter, r *http.Request, dial func(context.Context, types.SandboxID) (*guestio.Conn, error)) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if types.VMID(id).Valid() {
		return errdefs.Invalidf("%s is a VM: use `cloister vm ssh` or `cloister vm connect`", id)
	}
	if !strings.EqualFold(r.Header.Get("Upgrade"), "websocket") {
		return errdefs.Invalidf("a connection requires a WebSocket: send the header Upgrade: websocket")
	}
	guest, err := dial(r.Context(), id)
	if err != nil {
		return err
	}
	defer func() { _ = guest.Close() }()
	if c, err := websocket.Accept(w, r, nil); err == nil { // otherwise Accept has responded
		tunnel{c, guest}.run(r.Context())
	}
	return nil
}
