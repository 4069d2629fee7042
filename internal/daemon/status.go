package daemon

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/cloister-dev/cloister/client"
)

// ownStatus returns the member's status from local state.
func (rs *roles) ownStatus() client.Status {
	m := rs.member.membership()
	st := client.Status{Version: rs.Version, StartedAt: rs.startedAt.UTC(), Ready: rs.ready.Load(), Member: &client.Membership{
		Role: string(m.Role), ID: m.ID, Name: m.Name, ClusterID: m.ClusterID, Servers: m.Servers, Connected: m.Connected,
		Refused: m.Rejection, CertificateExpiresAt: m.ExpiresAt.UTC(),
	}}
	if rs.proxy != nil {
		st.ProxyURL = rs.cfg.PublicProxyURL
	}
	return st
}

// serveStatus serves only the status route. It is the local API of a proxy, and of a node before its first registration.
func (rs *roles) serveStatus(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	if r.Method != http.MethodGet || r.URL.Path != "/v1/status" {
		m := rs.member.membership()
		w.WriteHeader(http.StatusNotImplemented)
		_ = json.NewEncoder(w).Encode(map[string]any{
			"code":    http.StatusNotImplemented,
			"message": fmt.Sprintf("this host is a %s: send the request to the server at %s", m.Role, strings.Join(m.Servers, ", ")),
		})
		return
	}
	_ = json.NewEncoder(w).Encode(rs.ownStatus()) // the client may have disconnected
}
