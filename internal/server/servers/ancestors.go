package servers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// ancestorDocuments has the key IDs behind each server's join token, by server ID. They are not in the server's record, because a server of
// version 0.3 rewrites that without them.
const ancestorDocuments = "server-ancestors"

func (m *Manager) storeAncestors(ctx context.Context, id string, token *store.Token) error {
	return m.cfg.Store.Documents(ancestorDocuments).Put(ctx, id, []byte(strings.Join(token.Ancestors, " ")))
}

func admitted(t *store.Token, id string) bool {
	member := types.Member{Role: types.RoleServer, ID: id}.String()
	return slices.ContainsFunc(t.UsedBy, func(u store.TokenUse) bool { return u.Member == member })
}

// ListMembers returns the servers with their ancestor keys. For a server that version 0.3 admitted, only its token has those.
func (m *Manager) ListMembers(ctx context.Context) ([]membership.ClusterMember, error) {
	all, serversErr := m.cfg.Store.Servers(ctx)
	tokens, tokensErr := m.cfg.Store.Tokens(ctx)
	ancestors, err := m.cfg.Store.Documents(ancestorDocuments).List(ctx)
	if err = errors.Join(serversErr, tokensErr, err); err != nil {
		return nil, fmt.Errorf("list the servers' ancestors: %w", err)
	}
	out := make([]membership.ClusterMember, len(all))
	for i, s := range all {
		out[i] = membership.ClusterMember{
			Member: types.Member{Role: types.RoleServer, ID: s.ID}, Name: s.Name, Version: s.Version, JoinedAt: s.JoinedAt, LaunchID: s.LaunchID,
			Ancestors: strings.Fields(string(ancestors[s.ID])),
		}
		if at := slices.IndexFunc(tokens, func(t store.Token) bool { return admitted(&t, s.ID) }); at >= 0 && len(out[i].Ancestors) == 0 {
			out[i].Ancestors = tokens[at].Ancestors
		}
	}
	return out, nil
}

// revokeTokens revokes the tokens that admitted a server, because it could repeat its join with them.
func (m *Manager) revokeTokens(ctx context.Context, id string) error {
	tokens, err := m.cfg.Store.Tokens(ctx)
	for _, t := range tokens {
		if admitted(&t, id) {
			err = errors.Join(err, m.cfg.Store.RevokeToken(ctx, t.ID, time.Now().UTC()))
		}
	}
	return err
}
