package installer

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/installer/inventory"
)

// TestSplitProxies checks that a colocated proxy gets its own name, settings and data.
func TestSplitProxies(t *testing.T) {
	v := list(t, "[server]\ns\n[node]\ns\nb cloister_debug_addr=127.0.0.1:6060\n[proxy]\ns\nb\np")
	all, nodes, err := splitProxies(v)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for i := range all.Hosts {
		got = append(got, all.Hosts[i].Name+" "+roleOf(&all.Hosts[i]))
	}
	if diff := cmp.Diff([]string{"s server", "b node", "b-proxy proxy", "p proxy"}, got); diff != "" || nodes["b-proxy"] != "b" || len(v.Hosts) != 3 {
		t.Errorf("%v, %s", nodes, diff)
	}
	m, settings := colocatedSettings(all.Hosts[2], map[string]any{"data-dir": "/srv/c/", "log-level": "warn", "dns-addr": ":53"}, "/var/lib/cloister")
	text, err := settingsOf(all, m, settings, serverFacts{})
	if want := Mark + "\ndata-dir: /srv/c-proxy\nlog-level: warn\nnode-name: b-proxy\n"; err != nil || text != want {
		t.Errorf("%v\n%s\nwant\n%s", err, text, want)
	}
	if all.Hosts[1].Settings["debug-addr"] == "" {
		t.Error("the node has lost a setting")
	}
	if _, _, err := splitProxies(list(t, "[server]\ns\n[node]\nb\nb-proxy\n[proxy]\nb")); err == nil || !strings.Contains(err.Error(), "rename that host") {
		t.Errorf("duplicate name: %v; want an error with a remedy", err)
	}
}

// TestNodeAndProxy installs both roles on one host, then removes the proxy.
func TestNodeAndProxy(t *testing.T) {
	c := newFakeCluster(t, 2, 0)
	for i := range c.file.Hosts {
		c.file.Hosts[i].Proxy = true
	}
	p, out := c.install(t.Context())
	if out.Failed() || len(p.Hosts) != 3 || strings.Join(p.Hosts[2].Steps, " ") != "settings join start" || p.Hosts[2].Role != RoleProxy {
		t.Errorf("%+v, %+v", p.Hosts, out.Hosts)
	}
	if p, out = c.install(t.Context()); p.Changes() || out.Failed() {
		t.Errorf("second install: %+v, %+v; want no changes", p.Hosts, out.Hosts)
	}
	in := &Installer{sessions: []*session{{host: &inventory.Host{Name: "m1"}}}, failed: map[string]string{}}
	others := []Member{{Name: "m1-proxy", Role: RoleNode}, {Name: "m2-proxy", Role: RoleProxy}}
	if diff := cmp.Diff(others, in.uninstallColocated(t.Context(), others)); diff != "" {
		t.Errorf("hosts without a colocated proxy changed: %s", diff)
	}
}
