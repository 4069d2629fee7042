package filter

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

func TestCredentialsAreAwaitedAndExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sb := newSandbox(Guest{}, policy.New(&types.EgressRules{Proxied: true, Revision: "1"}), nil)
		in := types.Injection{Proxy: types.EgressProxy{Address: "proxy.test:1080"}}
		time.AfterFunc(time.Second, func() {
			sb.setCredentials(&types.EgressCredentials{Revision: "1", Injection: in, Expires: time.Now().Add(time.Minute)})
		})
		if got, err := sb.awaitProxy(t.Context()); got != in.Proxy {
			t.Errorf("proxy %+v, error %v", got, err)
		}
		<-time.After(time.Minute)
		if _, err := sb.awaitProxy(t.Context()); !errors.Is(err, errNoCredentials) {
			t.Errorf("after the expiry: %v", err)
		}
	})
}
