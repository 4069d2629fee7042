package v1

import (
	"context"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/daemonlog"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

// memberHandler serves members and join tokens.
type memberHandler struct {
	members *membership.Manager
	findLog func(ctx context.Context, idOrName string, role types.Role) (daemonlog.Source, error)
}

func memberRoutes(s *server.Server) []httpio.Route {
	h := &memberHandler{members: s.Membership, findLog: s.FindLog}
	return httpio.Group("Members and join tokens", []httpio.Route{
		{
			Method: "GET", Path: "/v1/members", Handle: h.list, Permission: rbac.ViewCluster,
			ID: "listMembers", Summary: "List the hosts that have joined, by role and name.",
			Responses: httpio.OK[[]client.ClusterMember](),
		},
		{
			Method: "GET", Path: "/v1/members/{id}/logs", Handle: h.logs, Permission: rbac.AdminCluster,
			ID: "getDaemonLog", Summary: "Stream the log of a node, proxy or server.",
			Description: "An interrupted stream ends without its final chunk.",
			Params: []httpio.Param{
				httpio.PathParam("id", "ID or name of a node or proxy, the name of the server's host, or `server`."),
				httpio.QueryParam[string]("role", "Only match members with this role.").OneOf("node", "proxy", "server"),
				httpio.QueryParam[int]("lines", "Number of lines from the end, or 0 for all.").Between(0, math.MaxInt32, 100),
				httpio.QueryParam[bool]("follow", "Stream new lines until the client disconnects."),
			},
			Responses: httpio.Stream[string]("text/plain"), Errors: []int{400, 404, 501, 503},
		},
		{
			Method: "GET", Path: "/v1/tokens", Handle: h.listTokens, Permission: rbac.AdminCluster,
			ID: "listTokens", Summary: "List join tokens, oldest first.",
			Responses: httpio.OK[[]client.JoinToken](),
		},
		{
			Method: "POST", Path: "/v1/tokens", Handle: h.createToken, Permission: rbac.AdminCluster,
			ID: "createToken", Summary: "Create a join token and open the port that hosts join through.",
			Description: "The token is only returned in this response.",
			Request:     httpio.JSONBody[client.CreateJoinTokenRequest](), Responses: httpio.Created[client.CreatedJoinToken](), Errors: []int{400, 409, 501},
		},
		{
			Method: "DELETE", Path: "/v1/tokens/{id}", Handle: h.revokeToken, Permission: rbac.AdminCluster,
			ID: "revokeToken", Summary: "Revoke a join token immediately.",
			Description: "Hosts that joined with it remain members.",
			Params:      []httpio.Param{httpio.PathParam("id", "Join token ID.")},
			Responses:   httpio.NoContent(), Errors: []int{404, 501},
		},
	})
}

func (h *memberHandler) listTokens(w http.ResponseWriter, r *http.Request) error {
	all, err := h.members.ListTokens(r.Context())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, tokenToWire))
}

func (h *memberHandler) createToken(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateJoinTokenRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	const longest = int64(math.MaxInt64 / time.Second)
	ttl := time.Duration(max(-longest, min(longest, body.TTLSeconds))) * time.Second
	var allowed types.Dedication
	if body.AllowedProjects != "" {
		var err error
		if allowed, err = membership.ParseAllowed(strings.Split(body.AllowedProjects, ",")); err != nil {
			return err
		}
	}
	t, err := h.members.CreateToken(r.Context(), membership.TokenRequest{Role: types.Role(body.Role), TTL: ttl, Uses: body.Uses, Replace: body.Replace, Projects: allowed, Ancestors: httpio.CallerOf(r).Lineage()})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, t.ID)
	return httpio.JSON(w, http.StatusCreated, client.CreatedJoinToken{JoinToken: tokenToWire(t.Token), Text: t.Text, Servers: each(t.Servers, identity)})
}

func (h *memberHandler) revokeToken(w http.ResponseWriter, r *http.Request) error {
	if err := h.members.RevokeToken(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *memberHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.members.ListMembers(r.Context())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, clusterMemberToWire))
}

// identity is the identity function. With each, it encodes a nil slice as [].
func identity(s string) string { return s }

func tokenToWire(t membership.Token) client.JoinToken {
	return client.JoinToken{
		ID: t.ID, Role: string(t.Role), State: t.State, Uses: t.Uses, Used: t.Used, Replace: t.Replace, CreatedAt: t.CreatedAt, ExpiresAt: t.ExpiresAt,
		RevokedAt: t.RevokedAt, MadeBy: t.Ancestors, AllowedProjects: t.Projects.Names(),
		UsedBy: each(t.UsedBy, func(u membership.TokenUse) client.JoinTokenUse { return client.JoinTokenUse(u) }),
	}
}

func clusterMemberToWire(m membership.ClusterMember) client.ClusterMember {
	return client.ClusterMember{
		Role: string(m.Role), ID: m.ID, Name: m.Name, Version: m.Version, JoinedAt: m.JoinedAt, CertificateExpiresAt: m.ExpiresAt,
		KeyFingerprint: m.KeyFingerprint, MadeBy: m.Ancestors, LaunchID: m.LaunchID,
	}
}
