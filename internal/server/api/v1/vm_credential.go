package v1

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

func (h *vmAccessHandler) listCredentials(w http.ResponseWriter, r *http.Request) error {
	all, err := h.vms.ListCredentials(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, credentialToWire))
}

func credentialToWire(c types.VMCredential) client.VMCredential {
	return client.VMCredential{Name: c.Name, CreatedAt: c.CreatedAt, ExpiresAt: c.ExpiresAt, CreatedBy: c.CreatedBy}
}

func (h *vmAccessHandler) createCredential(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateVMCredentialRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	life, err := httpio.Seconds("ttl_seconds", body.TTLSeconds)
	if err != nil {
		return err
	}
	c, secret, err := h.vms.CreateCredential(r.Context(), r.PathValue("id"), body.Name, life, httpio.CallerOf(r).Key())
	if err != nil {
		return err
	}
	httpio.SetCreated(r, c.Name)
	link := strings.TrimSuffix(cmp.Or(h.sandboxes.About().BrowserURL, h.sandboxes.About().APIURL), "/") + "/console/shared-vm#" + secret // browsers do not send the fragment
	return httpio.JSON(w, http.StatusCreated, client.CreatedVMCredential{VMCredential: credentialToWire(c), Secret: secret, SSHAddress: h.vms.SSHAddress(), Link: link})
}

func (h *vmAccessHandler) revokeCredential(w http.ResponseWriter, r *http.Request) error {
	if err := h.vms.RevokeCredential(r.Context(), r.PathValue("id"), r.PathValue("name")); err != nil {
		return err
	}
	return httpio.Empty(w)
}
