package apikeys_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestKeys(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Key(t) // the last admin key cannot be revoked
	k, secret, err := c.APIKeys.CreateKey(t.Context(), apikeys.KeyRequest{Name: " laptop ", Role: types.KeyAdmin})
	if err != nil || k.Name != "laptop" || secret == "" {
		t.Errorf("%+v, %v", k, err)
	}
	for _, name := range []string{"", " ", strings.Repeat("x", 100), "a\x00b"} {
		if _, _, err := c.APIKeys.CreateKey(t.Context(), apikeys.KeyRequest{Name: name, Role: types.KeyAdmin}); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%q: %v", name, err)
		}
	}
	if err := c.APIKeys.RevokeKey(t.Context(), k.ID); err != nil {
		t.Error(err)
	}
	if err := c.APIKeys.RevokeKey(t.Context(), k.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
}
