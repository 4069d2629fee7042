package cluster

import (
	"cmp"
	"context"
	"io"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// certWarningPeriod is how long before its certificate expires a disconnected host shows a warning.
const certWarningPeriod = 8 * time.Hour

// overdueRenewal returns a warning suffix if a host's certificate renewal is overdue, and otherwise "".
func overdueRenewal(m *client.Membership) string {
	if m.Connected || time.Until(m.CertificateExpiresAt) > certWarningPeriod {
		return ""
	}
	return ", and no server is reachable to renew it: restore the connection, or rejoin with a new token if it expired over a week ago"
}

// certificateRows lists the public certificate, and the internal ones whose renewal is overdue.
func certificateRows(ctx context.Context, w io.Writer, api *client.Client) {
	all, err := api.WithAccessCheck().ListCertificates(ctx) // an implicit request; a denial must not be audited
	if err != nil {
		return
	}
	if p := all.Public; p != nil {
		command.Row(w, "certificate", "for "+p.Name+" "+cmp.Or(p.Warning, command.Expiry(p.ExpiresAt)))
	}
	for _, one := range all.Certificates {
		if one.Warning != "" {
			command.Row(w, "certificate", "of "+one.Role+" "+clientconn.Printable(one.Name)+" "+one.Warning)
		}
	}
	if all.Stage != "" {
		command.Row(w, "authority", stageText(all))
	}
}
