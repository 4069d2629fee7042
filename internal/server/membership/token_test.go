package membership_test

import (
	"errors"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

func TestTokenRequests(t *testing.T) {
	c := newJoinCluster(t)
	number := func(n int) *int { return &n }
	for name, tt := range map[string]struct {
		req  membership.TokenRequest
		kind error
	}{
		"all defaults":        {membership.TokenRequest{}, nil},
		"shortest":            {membership.TokenRequest{TTL: time.Second, Uses: number(1000), Replace: true}, nil},
		"longest":             {membership.TokenRequest{TTL: 30 * 24 * time.Hour, Uses: number(0), Role: types.RoleProxy}, nil},
		"too short":           {membership.TokenRequest{TTL: time.Second - 1}, errdefs.ErrInvalid},
		"replace for a proxy": {membership.TokenRequest{Role: types.RoleProxy, Replace: true}, errdefs.ErrInvalid},
		"negative":            {membership.TokenRequest{TTL: -time.Hour}, errdefs.ErrInvalid},
		"too long":            {membership.TokenRequest{TTL: 30*24*time.Hour + 1}, errdefs.ErrInvalid},
		"negative uses":       {membership.TokenRequest{Uses: number(-1)}, errdefs.ErrInvalid},
		"too many uses":       {membership.TokenRequest{Uses: number(1001)}, errdefs.ErrInvalid},
		"unknown role":        {membership.TokenRequest{Role: "king"}, errdefs.ErrInvalid},
		"two servers":         {membership.TokenRequest{Role: types.RoleServer, Uses: number(2)}, errdefs.ErrInvalid},
	} {
		made, err := c.Membership.CreateToken(t.Context(), tt.req)
		if !errors.Is(err, tt.kind) {
			t.Errorf("%s: %v, want %v", name, err, tt.kind)
		}
		if err == nil && (made.State != "valid" || made.Text == "" || made.ExpiresAt.Sub(made.CreatedAt) < time.Second) {
			t.Errorf("%s: %+v", name, made)
		}
	}
	c.gate.openErr = errdefs.Conflictf("port taken")
	before, err := c.Membership.ListTokens(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Membership.CreateToken(t.Context(), membership.TokenRequest{}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("the port is taken: %v", err)
	}
	after, err := c.Membership.ListTokens(t.Context())
	if err != nil || len(after) != len(before) || len(before) != 3 {
		t.Errorf("%d tokens before, %d after, %v", len(before), len(after), err)
	}
	if err := c.Membership.RevokeToken(t.Context(), after[0].ID); err != nil {
		t.Error(err)
	}
	if err := c.Membership.RevokeToken(t.Context(), "nope"); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
	if after, err = c.Membership.ListTokens(t.Context()); err != nil || after[0].State != "revoked" {
		t.Errorf("%+v, %v", after, err)
	}
	if n := len(c.events(t, "token_created")) + len(c.events(t, "token_revoked")); n != 4 {
		t.Errorf("%d token events, want 4", n)
	}
}

func TestRemovalRevokesPodTokens(t *testing.T) {
	for _, kubernetes := range []bool{false, true} {
		c := newJoinCluster(t)
		c.Membership.SetKubernetes(kubernetes)
		shared := membership.TokenRequest{Uses: new(0), Replace: true}
		first, renewed, ordinary := c.token(t, shared), c.token(t, shared), c.token(t, membership.TokenRequest{})
		if err := errors.Join(c.join(t, newJoiningHost(t, "bbbbbb", "pod"), first), c.Nodes.RemoveNode(t.Context(), "pod", false)); err != nil {
			t.Fatal(err)
		}
		for id, token := range map[string]string{"cccccc": first, "dddddd": renewed, "eeeeee": ordinary} {
			if err := c.join(t, newJoiningHost(t, id, id), token); (err != nil) != (kubernetes && token != ordinary) {
				t.Errorf("in Kubernetes %t: join of %s: %v", kubernetes, id, err)
			}
		}
	}
}
