package membership_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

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
			cfg.Authority, cfg.Gate = authority, slowGate{}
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
