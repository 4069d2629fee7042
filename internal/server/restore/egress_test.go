package restore_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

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

		f.wait(time.Second, f.a)
		_, err = f.Secrets.Rotate(ctx, "token", "new", nil)
		f.check(err)
		f.check(f.Ceilings.Set(ctx, "", nil))
		f.wantDifferences("injection " + string(newer))
	})
}

// Narrowing cannot be undone, because a raised ceiling widens no rules.
func TestRestoredCeilingNarrowsNothing(t *testing.T) {
	for _, raisedAgain := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f, ctx := newFixture(t), t.Context()
			raised := &types.EgressCeiling{Allow: []string{"new.test", "old.test"}}
			f.check(f.Ceilings.Set(ctx, "", raised))
			req := servertest.MinuteRequest()
			req.AllowInternet = true
			id := servertest.MustCreate(t, f.Cluster, req).ID
			wantNew := func(want bool) {
				t.Helper()
				f.wait(15*time.Second, f.a)
				if box, _ := f.Server.Cluster.Index.Get(id); slices.Contains(box.Egress.Allow, "new.test") != want {
					t.Fatalf("the sandbox may reach %q, want new.test: %t", box.Egress.Allow, want)
				}
			}
			f.check(f.Records.Documents("egress-ceilings").Put(ctx, "default", []byte(`{"allow":["old.test"]}`)))
			f.restore(f.a)
			wantNew(true)
			if f.Restore.Finish(ctx, false) == nil {
				t.Fatal("finished without a confirmation")
			}
			if raisedAgain {
				f.check(f.Ceilings.Set(ctx, "", raised))
				f.wantDifferences()
			}
			f.check(f.Restore.Finish(ctx, true))
			wantNew(raisedAgain)
		})
	}
}
