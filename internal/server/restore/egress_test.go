package restore_test

import (
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestStatusListsSecretsInjectionsAndCeilings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ctx := newFixture(t), t.Context()
		f.check(f.Ceilings.Set(ctx, "", &types.EgressCeiling{Allow: []string{"api.test"}}))
		_, err := f.Secrets.Create(ctx, "token", "old", nil)
		f.check(err)
		req := servertest.MinuteRequest()
		req.AllowInternet, req.Injection = true, types.Injection{Headers: map[string]map[string]string{"api.test": {"Authorization": "${e2b.secrets.token}"}}}
		servertest.MustCreate(t, f.Cluster, req)
		newer := servertest.MustCreate(t, f.Cluster, req).ID
		f.check(f.Records.Documents("injections").Delete(ctx, string(newer)))
		f.check(f.Records.Documents("egress-ceilings").Delete(ctx, "default"))
		f.restore(f.a)
		f.wantDifferences("ceiling default", "injection "+string(newer), "secret default/token")
	})
}
