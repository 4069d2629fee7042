package smoke

import (
	"context"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// WithProblems adds the problems of the nodes' hosts to the result of Run, at the given level. They replace a node's passed test, whose
// packets never leave the cluster. An expired public certificate gets that level too.
func WithProblems(ctx context.Context, cn *clientconn.Conn, found []preflight.Finding, level preflight.Level) []preflight.Finding {
	nodes, _ := RetryBusy(ctx, cn.API.ListNodes) // a proxy has none, and Run has reported other errors
	var own client.LocalHost
	if cn.Local {
		own, _ = cn.API.GetLocalHost(ctx) // after an error, the node's last report applies
	}
	for _, n := range slices.DeleteFunc(nodes, func(n client.Node) bool { return isDown(n) || n.Cordoned }) {
		if n.ID == own.NodeID {
			n.Problems = own.Problems
		}
		check := "node " + n.Name
		for _, p := range n.Problems {
			found = slices.DeleteFunc(found, func(f preflight.Finding) bool { return f.Check == check && f.Level == preflight.LevelOK })
			found = append(found, preflight.Finding{Check: check, Level: level, Detail: p.Detail, Remedy: p.Remedy})
		}
	}
	all, _ := cn.API.WithAccessCheck().ListCertificates(ctx) // an implicit request, which a member or a tenant cannot make
	if all.Public != nil && all.Public.Warning != "" {
		found = append(found, EvalCertificate(all.Public, level))
	}
	return found
}

// EvalCertificate returns the finding for the public certificate. An expired one gets the given level.
func EvalCertificate(c *client.PublicCertificate, expired preflight.Level) preflight.Finding {
	if c.Warning == "" {
		return passed("certificate", c.Name+" is valid until "+c.ExpiresAt.UTC().Format(time.DateTime))
	}
	f := preflight.Finding{Check: "certificate", Level: preflight.LevelWarn, Detail: c.Name + " " + c.Warning, Remedy: "replace the files tls-cert and tls-key"}
	if c.Source == "acme" {
		f.Remedy = "fix the cause of any error; the leader retries automatically, and immediately after a restart"
	}
	if !c.ExpiresAt.IsZero() && time.Now().After(c.ExpiresAt) {
		f.Level = expired
	}
	return f
}
