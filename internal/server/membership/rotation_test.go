package membership_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// noMembers is a store without members. It implements only what a rotation calls.
type noMembers struct{ membership.Records }

func (noMembers) Member(context.Context, types.Member) (store.Member, error) {
	return store.Member{}, errdefs.ErrNotFound
}

func (noMembers) Members(context.Context) ([]store.Member, error) { return nil, nil }

func (noMembers) Refused() (string, []types.Revocation) { return "", nil }

// memoryTokens stores join tokens in memory.
type memoryTokens struct {
	mu  sync.Mutex
	all []store.Token
}

func (m *memoryTokens) CreateToken(_ context.Context, token store.Token) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.all = append(m.all, token)
	return nil
}

func (m *memoryTokens) Tokens(context.Context) ([]store.Token, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.all), nil
}

func (m *memoryTokens) RevokeToken(_ context.Context, id string, now time.Time) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.all[slices.IndexFunc(m.all, func(token store.Token) bool { return token.ID == id })].RevokedAt = now
	return nil
}

// slowGate takes a second to renew the server's certificate.
type slowGate struct{ servertest.OpenGate }

func (slowGate) Renew() error {
	servertest.Sleep(time.Second)
	return nil
}

// TestTokenCreatedAsRotationEnds creates a join token as soon as a CA rotation shows as complete.
func TestTokenCreatedAsRotationEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		authority := servertest.NewAuthority(t)
		c := servertest.NewCluster(t, func(cfg *server.Config) {
			cfg.Members, cfg.Tokens, cfg.Authority, cfg.Gate = noMembers{}, &memoryTokens{}, authority, slowGate{}
		})
		go c.Membership.Run(t.Context())
		if err := c.Membership.RotateAuthority(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		before, err := c.Membership.CreateToken(t.Context(), membership.TokenRequest{})
		for authority.Stage() != types.CAStable {
			servertest.Sleep(300 * time.Millisecond)
		}
		after, afterErr := c.Membership.CreateToken(t.Context(), membership.TokenRequest{})
		servertest.Sleep(2 * time.Second)
		all, listErr := c.Membership.ListTokens(t.Context())
		if err := errors.Join(err, afterErr, listErr); err != nil {
			t.Fatal(err)
		}
		states := map[string]string{}
		for _, token := range all {
			states[token.ID] = token.State
		}
		if states[before.ID] != "revoked" || states[after.ID] != membership.TokenValid {
			t.Errorf("the token of the old CA is %s, and that of the new CA is %s", states[before.ID], states[after.ID])
		}
	})
}
