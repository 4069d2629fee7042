package e2b

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// updateNetwork replaces the outbound rules. It clears whatever the request omits.
func (h *sandboxHandler) updateNetwork(w http.ResponseWriter, r *http.Request) error {
	var body struct {
		outbound
		AllowInternetAccess *bool `json:"allow_internet_access"`
	}
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if err := body.checkSupported(); err != nil {
		return err
	}
	internet := body.AllowInternetAccess == nil || *body.AllowInternetAccess
	if !internet && len(body.DenyOut) == 0 {
		body.DenyOut = []string{types.AllTraffic}
	}
	rules, err := types.NewEgressRules(body.AllowOut, body.DenyOut, internet)
	if err != nil {
		return err
	}
	if _, err := h.sandboxes.SetEgress(r.Context(), id, rules); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (o *outbound) checkSupported() error {
	switch {
	case len(o.Rules) > 0:
		return notSupported("network.rules: transforming requests")
	case len(o.EgressProxy) > 0:
		return notSupported("network.egressProxy: an egress proxy")
	case len(o.DNSServers) > 0, o.DNSServers != nil && len(o.AllowOut) > 0: // an empty list would turn DNS off for the allowed names
		return notSupported("network.dnsServers: setting DNS servers for domains in allowOut")
	}
	return nil
}
