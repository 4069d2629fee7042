package daemon

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/localca"
)

func TestClientEnvironment(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*config.Config)
		want   string
	}{
		"by default":      {func(*config.Config) {}, "cloister.localhost:3002"},
		"a domain":        {func(c *config.Config) { c.Domain = "sbx.test:3002" }, "sbx.test:3002"},
		"every address":   {func(c *config.Config) { c.ProxyAddr = "0.0.0.0:443" }, "cloister.localhost:443"},
		"another address": {func(c *config.Config) { c.ProxyAddr = "192.0.2.7:3002" }, ""},
	} {
		cfg := config.Default()
		c.change(cfg)
		d := &roles{environment: environment{cfg: cfg}, localCert: &localca.Certificate{}, proxy: &proxyRole{}}
		if got := d.clientEnvironment(); got.Domain != c.want {
			t.Errorf("%s: %+v, want domain %q", name, got, c.want)
		}
	}
}
