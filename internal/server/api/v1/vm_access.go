package v1

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"

	"github.com/coder/websocket"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

// vmAccessHandler serves VMs' consoles, screens and ports, and the credentials for them.
type vmAccessHandler struct {
	vms       *vms.Manager
	sandboxes *sandboxes.Manager
}

func vmAccessRoutes(s *server.Server) []httpio.Route {
	h := &vmAccessHandler{vms: s.VMs, sandboxes: s.Sandboxes}
	vmParam := httpio.PathParam("id", "VM name or ID.")
	ticketParam := httpio.QueryParam[string]("ticket", "A ticket from POST /v1/vms/{id}/tickets, instead of an API key.")
	return httpio.Group("VM access", []httpio.Route{
		{
			Method: "GET", Path: "/v1/vms/{id}/screenshot", Handle: h.screenshot, Permission: rbac.ViewProject, Flags: httpio.VMCredential | httpio.ParticipantGuest,
			ID: "getVMScreenshot", Summary: "Get a screenshot of a running VM.",
			Params:    []httpio.Param{vmParam},
			Responses: httpio.Raw("image/png"), Errors: []int{404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/vms/{id}/console", Handle: h.console, Permission: rbac.UseProject, Flags: httpio.Interactive | httpio.Ticket | httpio.VMCredential | httpio.ParticipantGuest,
			ID: "openVMConsole", Summary: "Open the serial console of a running VM over a WebSocket.",
			Description: "Both directions use binary messages. Recent output is sent first.",
			Params:      []httpio.Param{vmParam, ticketParam},
			Responses:   httpio.WebSocket(), Errors: []int{404, 409, 503},
		},
		{
			Method: "GET", Path: "/v1/vms/{id}/screen", Handle: h.screen, Permission: rbac.UseProject, Flags: httpio.Interactive | httpio.Ticket | httpio.VMCredential | httpio.ParticipantGuest,
			ID: "openVMScreen", Summary: "Open the screen, keyboard and mouse of a running VM over a WebSocket.",
			Description: "Binary messages carry RFB, the protocol of VNC. The subprotocol `binary` is accepted.",
			Params:      []httpio.Param{vmParam, ticketParam},
			Responses:   httpio.WebSocket(), Errors: []int{404, 409, 501, 503},
		},
		{
			Method: "GET", Path: "/v1/vms/{id}/ports/{port}", Handle: h.dial, Permission: rbac.UseProject, Flags: httpio.Interactive | httpio.VMCredential,
			ID: "openVMPort", Summary: "Connect to a TCP port of a running VM over a WebSocket.",
			Description: "Both directions use binary messages. A VM credential is valid for port 22 only.",
			Params:      []httpio.Param{vmParam, httpio.PathParam("port", "Port number, 1 to 63999.")},
			Responses:   httpio.WebSocket(), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/tickets", Handle: h.createTicket, Permission: rbac.UseProject, Flags: httpio.VMCredential,
			ID: "createVMTicket", Summary: "Create a ticket for a VM's console or screen.",
			Description: "A ticket is valid for one request within a minute.",
			Params:      []httpio.Param{vmParam},
			Request:     httpio.JSONBody[client.CreateVMTicketRequest](), Responses: httpio.Created[client.VMTicket](), Errors: []int{400, 404, 503},
		},
		{
			Method: "GET", Path: "/v1/vms/{id}/credentials", Handle: h.listCredentials, Permission: rbac.UseProject,
			ID: "listVMCredentials", Summary: "List a VM's credentials, oldest first.",
			Params:    []httpio.Param{vmParam},
			Responses: httpio.OK[[]client.VMCredential](), Errors: []int{404, 503},
		},
		{
			Method: "POST", Path: "/v1/vms/{id}/credentials", Handle: h.createCredential, Permission: rbac.UseProject,
			ID: "createVMCredential", Summary: "Create a credential for a VM's console, screen and SSH.",
			Description: "Send the secret like an API key, or use it as the SSH user name. It grants no other access.",
			Params:      []httpio.Param{vmParam},
			Request:     httpio.JSONBody[client.CreateVMCredentialRequest](), Responses: httpio.Created[client.CreatedVMCredential](), Errors: []int{400, 404, 409, 503},
		},
		{
			Method: "DELETE", Path: "/v1/vms/{id}/credentials/{name}", Handle: h.revokeCredential, Permission: rbac.UseProject,
			ID: "revokeVMCredential", Summary: "Revoke a VM credential.",
			Description: "Its connections close within seconds.",
			Params:      []httpio.Param{vmParam, httpio.PathParam("name", "Credential name.")},
			Responses:   httpio.NoContent(), Errors: []int{404, 503},
		},
	})
}

func (h *vmAccessHandler) console(w http.ResponseWriter, r *http.Request) error {
	return proxyWebSocket(w, r, func(ctx context.Context) (io.ReadWriteCloser, error) {
		return h.vms.Streams.Console(ctx, r.PathValue("id"))
	})
}

// screen forwards RFB, the protocol of VNC viewers such as noVNC.
func (h *vmAccessHandler) screen(w http.ResponseWriter, r *http.Request) error {
	return proxyWebSocket(w, r, func(ctx context.Context) (io.ReadWriteCloser, error) {
		return h.vms.Streams.Screen(ctx, r.PathValue("id"))
	})
}

// createTicket issues a single-use ticket for the console or the screen, for clients that cannot set headers.
func (h *vmAccessHandler) createTicket(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateVMTicketRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.For != "console" && body.For != "screen" {
		return errdefs.Invalidf("ticket for %.40q: must be console or screen", body.For)
	}
	v, err := h.vms.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	path := "/v1/vms/" + string(v.ID) + "/" + body.For
	ticket, until, err := httpio.CallerOf(r).Rights.Ticket(path, "/v1/vms/"+v.Name+"/"+body.For)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusCreated, client.VMTicket{Ticket: ticket, Path: path + "?ticket=" + ticket, ExpiresAt: until})
}

func (h *vmAccessHandler) dial(w http.ResponseWriter, r *http.Request) error {
	port, err := strconv.ParseInt(r.PathValue("port"), 10, 32)
	if err != nil {
		return errdefs.Invalidf("port %.20q: must be a number", r.PathValue("port"))
	}
	return proxyWebSocket(w, r, func(ctx context.Context) (io.ReadWriteCloser, error) {
		return h.vms.Streams.Dial(ctx, r.PathValue("id"), port)
	})
}

// proxyWebSocket copies bytes between a WebSocket and a connection to a VM, in binary messages.
func proxyWebSocket(w http.ResponseWriter, r *http.Request, open func(context.Context) (io.ReadWriteCloser, error)) error {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	line, err := open(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = line.Close() }() // the VM keeps running
	// VNC viewers request the subprotocol "binary". A cross-origin page needs a ticket.
	c, err := websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{"binary"}, InsecureSkipVerify: r.URL.Query().Has("ticket")})
	if err != nil {
		return nil // Accept has responded
	}
	defer func() { _ = c.CloseNow() }() // a no-op after a normal close
	conn := websocket.NetConn(ctx, c, websocket.MessageBinary)
	go func() {
		defer cancel() // stop forwarding output once the client disconnects
		_, _ = io.Copy(line, conn)
	}()
	if _, err = io.Copy(conn, line); err == nil || errors.Is(err, io.EOF) {
		_ = c.Close(websocket.StatusNormalClosure, "") // the client may have disconnected
	}
	return nil
}

func (h *vmAccessHandler) screenshot(w http.ResponseWriter, r *http.Request) error {
	picture, err := h.vms.Streams.Screenshot(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.Bytes(w, http.StatusOK, "image/png", picture)
}
