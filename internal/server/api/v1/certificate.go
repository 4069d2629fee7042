package v1

import (
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

// certificateHandler serves certificates.
type certificateHandler struct {
	members *membership.Manager
	server  *server.Server
}

func certificateRoutes(s *server.Server) []httpio.Route {
	h := &certificateHandler{members: s.Membership, server: s}
	return httpio.Group("Certificates", []httpio.Route{
		{
			Method: "GET", Path: "/v1/certificates", Handle: h.list, Permission: rbac.ViewCluster,
			ID: "listCertificates", Summary: "List the certificates that authenticate the cluster's hosts, and the public certificate.",
			Responses: httpio.OK[client.Certificates](),
		},
		{
			Method: "POST", Path: "/v1/certificates/renew", Handle: h.renew, Permission: rbac.OperateCluster,
			ID: "renewCertificates", Summary: "Renew host certificates now.",
			Description: "Hosts renew within seconds, without downtime.",
			Request:     httpio.JSONBody[client.RenewCertificatesRequest](), Responses: httpio.OK[client.Certificates](), Errors: []int{400, 404, 501},
		},
		{
			Method: "POST", Path: "/v1/certificates/rotate", Handle: h.rotateCA, Permission: rbac.AdminCluster,
			ID: "rotateAuthority", Summary: "Rotate the cluster CA.",
			Description: "The rotation continues in the background, without downtime.",
			Request:     httpio.JSONBody[client.RotateCARequest](), Responses: httpio.OK[client.Certificates](), Errors: []int{400, 409, 501},
		},
	})
}

func (h *certificateHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.members.Certificates(r.Context())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.Certificates{
		Stage: string(all.Stage), Waiting: all.Waiting, Certificates: each(all.All, func(c membership.Certificate) client.Certificate { return client.Certificate(c) }),
		Public: h.public(),
	})
}

func (h *certificateHandler) public() *client.PublicCertificate {
	if h.server.PublicCertificate == nil {
		return nil
	}
	c := h.server.PublicCertificate()
	return &client.PublicCertificate{Source: c.Source, Name: c.Name, ExpiresAt: c.NotAfter.UTC(), Warning: c.Warning(time.Now())}
}

func (h *certificateHandler) renew(w http.ResponseWriter, r *http.Request) error {
	var body client.RenewCertificatesRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if err := h.members.RenewCertificates(r.Context(), body.Members); err != nil {
		return err
	}
	return h.list(w, r)
}

func (h *certificateHandler) rotateCA(w http.ResponseWriter, r *http.Request) error {
	var body client.RotateCARequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if err := h.members.RotateAuthority(r.Context(), body.Finish); err != nil {
		return err
	}
	return h.list(w, r)
}
