package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// The default and the limits of a join token's lifetime.
const (
	DefaultTokenTTL = time.Hour
	MinTokenTTL     = time.Second
	MaxTokenTTL     = 30 * 24 * time.Hour
)

// TokenValid is the state of a token that can admit hosts.
const TokenValid = "valid"

// Token is a join token without its secret.
type Token struct {
	ID   string
	Role types.Role
	// Uses is how many hosts the token can admit, or 0 for no limit. Used is how many it has admitted.
	Uses int
	Used int
	// Replace lets a joining node replace a down node of the same name.
	Replace   bool
	CreatedAt time.Time
	ExpiresAt time.Time
	// RevokedAt is zero unless the token was revoked.
	RevokedAt time.Time
	// Ancestors is the chain of ancestor key IDs, ending with the creator.
	Ancestors []string
	// Projects are the only projects that its nodes may serve; empty for all.
	Projects types.Dedication
	// State is "valid", "expired", "used" or "revoked".
	State  string
	UsedBy []TokenUse
}

// TokenUse is one host that a token admitted.
type TokenUse struct {
	// Member is ROLE/ID.
	Member string
	Name   string
	At     time.Time
}

// TokenRequest describes a join token to create.
type TokenRequest struct {
	// Role defaults to node.
	Role types.Role
	// TTL defaults to 1 h.
	TTL time.Duration
	// Uses defaults to 1. 0 means no limit.
	Uses *int
	// Replace lets a joining node replace a down node of the same name, which is removed from the cluster.
	Replace bool
	// Ancestors is the chain of ancestor key IDs, ending with the caller's.
	Ancestors []string

	// Projects are the only projects that its nodes may serve; empty for all.
	Projects types.Dedication
	// byLaunchToken marks a token for a host that knows the launch token.
	byLaunchToken bool
}

// CreatedToken is a new token with its text, which cannot be retrieved later.
type CreatedToken struct {
	Token
	Text string
	// Servers are the HOST:PORT addresses to join at.
	Servers []string
}

// CreateToken creates a join token, and opens the cluster port if necessary. Errors: ErrInvalid, ErrConflict if the port is in use.
func (ms *Manager) CreateToken(ctx context.Context, req TokenRequest) (CreatedToken, error) {
	if err := ms.admission.check(); err != nil {
		return CreatedToken{}, err
	}
	uses, err := req.check()
	if err != nil {
		return CreatedToken{}, err
	}
	if err := ms.admission.gate.Open(ctx); err != nil {
		return CreatedToken{}, fmt.Errorf("create join token: %w", err)
	}
	text, err := ms.admission.authority.MintToken()
	if err != nil {
		return CreatedToken{}, fmt.Errorf("create join token: %w", err)
	}
	id, hash, err := ms.admission.authority.ReadToken(text)
	if err != nil {
		return CreatedToken{}, fmt.Errorf("create join token: %w", err)
	}
	now := time.Now().UTC()
	kept := store.Token{ID: id, Role: req.Role, Hash: hash, Uses: uses, Replace: req.Replace, Projects: req.Projects, Ancestors: req.Ancestors, ByLaunchToken: req.byLaunchToken, CreatedAt: now, ExpiresAt: now.Add(req.TTL)}
	if err := ms.admission.members.CreateToken(ctx, kept); err != nil {
		return CreatedToken{}, fmt.Errorf("create join token: %w", err)
	}
	ms.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "join token created", slog.String("token_id", id), slog.String("role", string(req.Role)),
		slog.Int("uses", uses), slog.Time("expires", kept.ExpiresAt))
	ms.cluster.Emit(ctx, cluster.Event{
		Type: "token_created", Message: fmt.Sprintf("join token %s for a %s created", id, req.Role),
		Fields: map[string]string{"token_id": id, "role": string(req.Role), "expires": kept.ExpiresAt.Format(time.RFC3339)},
	})
	return CreatedToken{Token: tokenFrom(kept, now), Text: text, Servers: ms.admission.gate.Servers()}, nil
}

// check applies the defaults, validates the request and returns the number of uses.
func (r *TokenRequest) check() (uses int, err error) {
	r.Role = cmp.Or(types.Role(strings.ToLower(strings.TrimSpace(string(r.Role)))), types.RoleNode)
	r.TTL = cmp.Or(r.TTL, DefaultTokenTTL)
	uses = 1
	if r.Uses != nil {
		uses = *r.Uses
	}
	switch {
	case !r.Role.Valid():
		return 0, errdefs.Invalidf("role %.40q: must be node, proxy or server", r.Role)
	case r.Role == types.RoleServer && uses != 1:
		return 0, errdefs.Invalidf("uses %d: a server token grants all secrets of the cluster, so it admits one host; create one token for each server", uses)
	case r.Replace && r.Role == types.RoleProxy:
		return 0, errdefs.Invalidf("replace applies only to nodes and servers, not to a %s", r.Role)
	case len(r.Projects) > 0 && r.Role != types.RoleNode:
		return 0, errdefs.Invalidf("allowed projects apply only to nodes, not to a %s", r.Role)
	case r.TTL < MinTokenTTL || r.TTL > MaxTokenTTL:
		return 0, errdefs.Invalidf("ttl %s: must be %s to %s", r.TTL, MinTokenTTL, MaxTokenTTL)
	case uses < 0 || uses > store.MaxTokenUses:
		return 0, errdefs.Invalidf("uses %d: must be 1 to %d, or 0 for any number", uses, store.MaxTokenUses)
	}
	return uses, nil
}

// ListTokens returns all join tokens, oldest first. Tokens that expired more than 7 days ago may have been deleted.
func (ms *Manager) ListTokens(ctx context.Context) ([]Token, error) {
	if !ms.admission.enabled() {
		return []Token{}, nil
	}
	all, err := ms.admission.members.Tokens(ctx)
	if err != nil {
		return nil, fmt.Errorf("list join tokens: %w", err)
	}
	now := time.Now()
	out := make([]Token, 0, len(all))
	for _, t := range all {
		out = append(out, tokenFrom(t, now))
	}
	return out, nil
}

// RevokeToken revokes a join token immediately. The hosts that it admitted remain members. Errors: ErrNotFound.
func (ms *Manager) RevokeToken(ctx context.Context, id string) error {
	if err := ms.admission.check(); err != nil {
		return err
	}
	if err := ms.admission.members.RevokeToken(ctx, id, time.Now().UTC()); err != nil {
		return fmt.Errorf("revoke join token: %w", err)
	}
	ms.cluster.Emit(ctx, cluster.Event{Type: "token_revoked", Message: fmt.Sprintf("join token %s revoked", id), Fields: map[string]string{"token_id": id}})
	return nil
}

func tokenFrom(t store.Token, now time.Time) Token {
	out := Token{
		ID: t.ID, Role: t.Role, Uses: t.Uses, Used: t.Used, Replace: t.Replace, CreatedAt: t.CreatedAt, ExpiresAt: t.ExpiresAt, RevokedAt: t.RevokedAt, State: TokenValid,
		Ancestors: t.Ancestors, Projects: t.Projects,
	}
	switch {
	case !t.RevokedAt.IsZero():
		out.State = "revoked"
	case t.Uses > 0 && t.Used >= t.Uses:
		out.State = "used"
	case t.Ended(now):
		out.State = "expired"
	}
	for _, u := range t.UsedBy {
		out.UsedBy = append(out.UsedBy, TokenUse{Member: u.Member, Name: u.Name, At: u.At})
	}
	return out
}

// SetKubernetes specifies whether the Helm chart runs this server. Call it before serving requests.
func (ms *Manager) SetKubernetes(is bool) { ms.inKubernetes = is }

// RevokePodTokens revokes the join tokens that the chart's node pods share. A pod has the one that was current at its start, which need not
// be the one that it joined with. The chart's controller then creates another.
func (ms *Manager) RevokePodTokens(ctx context.Context) error {
	if !ms.inKubernetes {
		return nil
	}
	all, err := ms.ListTokens(ctx)
	for _, t := range all {
		if t.State == TokenValid && t.Role == types.RoleNode && t.Uses == 0 && t.Replace && len(t.Ancestors) == 0 {
			err = errors.Join(err, ms.RevokeToken(ctx, t.ID))
		}
	}
	return err
}
