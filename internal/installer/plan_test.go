package installer

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/inventory"
	"github.com/cloister-dev/cloister/internal/installer/sshexec"
)

func list(t *testing.T, text string) *inventory.Inventory {
	t.Helper()
	v, err := inventory.Parse(inventory.Source{Name: "hosts.ini", Raw: []byte(text)}, inventory.Source{})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// TestMake plans for hosts in every state.
func TestMake(t *testing.T) {
	v := list(t, "[server]\ns\nsecond\n[node]\nfresh\nready\nold\nother\nstranger\nown\nforeign\nbad\nsilent\n[proxy]\np")
	ready := Facts{Installed: true, SettingsCurrent: true, ServiceCurrent: true, Running: true}
	member := func(name, id, role string) *Facts {
		f := ready
		f.Role, f.Name, f.ID = role, name, id
		return &f
	}
	server, old := member("", "", RoleServer), member("old", "3", RoleNode)
	server.Members = []Member{{ID: "2", Name: "ready"}, {ID: "3", Name: "old"}, {ID: "9", Name: "left", Role: RoleNode, Installed: true}, {ID: "8", Name: "alone", Role: RoleNode}, {ID: "7", Name: "was", Installed: true}}
	old.Installed = false
	p := MakePlan(v, map[string]*Facts{
		"s": server, "second": {}, "fresh": {}, "ready": member("ready", "2", RoleNode), "old": old, "other": member("was", "7", RoleNode),
		"stranger": member("stranger", "5", RoleNode), "own": member("", "", RoleServer), "foreign": {Foreign: "/etc/cloister.yaml"},
		"bad": {Findings: []preflight.Finding{{Check: "disk", Level: preflight.LevelFail, Detail: "full", Remedy: "free some"}}}, "p": member("p", "6", RoleNode),
	}, map[string]string{"silent": "nobody answers"})
	want := map[string]string{
		"s": "", "second": "program settings join service start", "fresh": "program settings join service start", "ready": "", "old": "program restart",
		"other": "has joined as was", "stranger": "join restart", "own": "server of another cluster", "foreign": "its own settings in /etc/cloister.yaml",
		"bad": "disk: full; free some", "silent": "nobody answers", "p": "has joined a cluster as a node, but is listed as a proxy",
	}
	for _, w := range p.Hosts {
		got := strings.Join(w.Steps, " ") + w.Refused
		if !strings.Contains(got, want[w.Host]) || (got == "") != (want[w.Host] == "") {
			t.Errorf("%s: %q; want %q", w.Host, got, want[w.Host])
		}
	}
	if diff := cmp.Diff([]Member{{ID: "9", Name: "left", Role: RoleNode, Installed: true}}, p.Gone); diff != "" {
		t.Error(diff)
	}
	if len(p.Notes) != 1 || !strings.Contains(p.Notes[0], "alone is a node of the cluster, but is not in the inventory") || len(p.Refused()) != 6 || !p.Changes() {
		t.Errorf("%+v", p)
	}
}

// TestMembersInNoGroup checks that a member whose group is misspelled is left unchanged.
func TestMembersInNoGroup(t *testing.T) {
	v := list(t, "[server]\ns\n[wroker]\nn")
	p := MakePlan(v, map[string]*Facts{"s": {Role: RoleServer, Members: []Member{{ID: "1", Name: "n", Role: RoleNode, Installed: true}}}}, nil)
	if len(p.Gone) > 0 || len(p.Notes) != 1 || !strings.Contains(p.Notes[0], "it is left unchanged") {
		t.Errorf("%+v", p)
	}
	v = list(t, "n ansible_host=192.0.2.3\n[server]\ns")
	if p = MakePlan(v, map[string]*Facts{"s": {Role: RoleServer, Members: []Member{{ID: "1", Name: "n", Role: RoleNode, Installed: true}}}}, nil); len(p.Gone) != 1 {
		t.Errorf("member removed from its group: %+v; want it planned for removal", p)
	}
}

// TestChecksByRole checks that a proxy skips node checks, and that hosts inside the sandbox range are found.
func TestChecksByRole(t *testing.T) {
	v := list(t, "[server]\ns\n[node]\nn\n[proxy]\np")
	found := []preflight.Finding{{Check: "nftables"}, {Check: "disk space"}}
	f := Facts{Range: netip.MustParsePrefix("10.9.0.0/16")}
	others := map[string]string{"s": "10.9.0.1", "n": "10.8.0.1"}
	for i, want := range []struct{ checks, hidden int }{{1, 0}, {2, 1}, {1, 0}} {
		m := &v.Hosts[i]
		if checks, hidden := forRole(m, slices.Clone(found)), evalRange(m, &f, others); len(checks) != want.checks || len(hidden) != want.hidden {
			t.Errorf("%s: %+v, %+v", m.Name, checks, hidden)
		}
	}
}

// TestSameRange checks the warning for a node with a different sandbox range.
func TestSameRange(t *testing.T) {
	v := list(t, "[server]\ns\n[node]\nn")
	here, there := netip.MustParsePrefix("10.9.0.0/16"), netip.MustParsePrefix("10.8.0.0/16")
	for i, want := range []int{0, 1} { // the server has no sandboxes
		if got := evalSameRange(&v.Hosts[i], &Facts{Range: here}, "first", there); len(got) != want {
			t.Errorf("%s: %+v", v.Hosts[i].Name, got)
		}
	}
	if got := evalSameRange(&v.Hosts[1], &Facts{Range: there}, "first", there); got != nil {
		t.Errorf("finding for an identical range: %+v; want none", got)
	}
}

// TestClientPorts checks that only non-loopback ports are listed.
func TestClientPorts(t *testing.T) {
	v := list(t, "[server]\ns ansible_host=192.0.2.1\n[proxy]\np ansible_host=192.0.2.2\n[node]\nn ansible_host=192.0.2.3")
	const text = "api-addr: 0.0.0.0:3000\nproxy-addr: :3002\n"
	for name, tc := range map[string]struct {
		machine  int
		settings string
		want     string
	}{
		"server": {0, text, "s (192.0.2.1): TCP 3000 from clients, s (192.0.2.1): TCP 3002 from clients"}, "proxy": {1, text, "p (192.0.2.2): TCP 3002 from clients"},
		"node": {2, text, ""}, "loopback": {0, "api-addr: 127.0.0.1:3000", ""}, "not configured": {0, "", ""},
	} {
		one := &session{host: &v.Hosts[tc.machine], settings: tc.settings, conn: &sshexec.Conn{}, facts: &Facts{}}
		if got := strings.Join(one.clientPorts(), ", "); got != tc.want {
			t.Errorf("%s: %s; want %s", name, got, tc.want)
		}
	}
}

func TestEvalHost(t *testing.T) {
	v := list(t, "[server]\ns")
	now := time.Now()
	for name, tc := range map[string]struct {
		facts Facts
		want  string
	}{
		"fit":       {Facts{SystemID: "debian", SystemVersion: "12", CPUs: 8, MemoryBytes: 16 * gib, DiskBytes: 300 * gib, Now: now}, ""},
		"old":       {Facts{SystemID: "ubuntu", SystemVersion: "18.04", CPUs: 8, MemoryBytes: 16 * gib, DiskBytes: 300 * gib, Now: now}, "fail system"},
		"relative":  {Facts{SystemID: "mint", SystemLike: "ubuntu debian", SystemVersion: "9", CPUs: 8, MemoryBytes: 16 * gib, DiskBytes: 300 * gib, Now: now}, ""},
		"strange":   {Facts{SystemID: "plan9", CPUs: 8, MemoryBytes: 16 * gib, DiskBytes: 300 * gib, Now: now}, "warn system"},
		"small":     {Facts{SystemID: "debian", SystemVersion: "12", CPUs: 2, MemoryBytes: 4 * gib, DiskBytes: 30 * gib, Now: now}, "warn size"},
		"slow":      {Facts{SystemID: "debian", SystemVersion: "12", CPUs: 8, MemoryBytes: 16 * gib, DiskBytes: 300 * gib, Now: now.Add(-10 * time.Second)}, "warn clock of the cluster"},
		"last year": {Facts{SystemID: "debian", SystemVersion: "12", CPUs: 8, MemoryBytes: 16 * gib, DiskBytes: 300 * gib, Now: now.Add(-9000 * time.Hour)}, "fail clock of the cluster"},
	} {
		var got []string
		found := evalHost(v.Server(), &tc.facts, now, time.Second)
		for _, f := range found {
			if f.Level != preflight.LevelOK {
				got = append(got, string(f.Level)+" "+f.Check)
			}
		}
		if strings.Join(got, ", ") != tc.want {
			t.Errorf("%s: %q; want %q", name, got, tc.want)
		}
		if ignore(found, []string{"system", "clock of the cluster"}); preflight.Worst(found) == preflight.LevelFail {
			t.Errorf("%s: an ignored check still fails: %+v", name, found)
		}
	}
}

// TestInventoryStorageClasses checks that only the server gets the storage classes, and that the plan omits their secrets.
func TestInventoryStorageClasses(t *testing.T) {
	v := list(t, "[server]\ns\n[node]\nn\n[all:vars]\nceph_rbd_enabled=true\nceph_rbd_monitors=192.0.2.5\nceph_rbd_pool=rbd\nceph_rbd_user_id=admin\nceph_rbd_user_secret=s3cret\n"+
		"local_volume_enabled=true\nlocal_volume_is_default_class=true\n")
	for i, want := range []bool{true, false} {
		text, err := settingsOf(v, &v.Hosts[i], nil, serverFacts{})
		if err != nil || strings.Contains(text, "storage-classes:\n    - rbd ceph monitors=192.0.2.5 pool=rbd secret=s3cret user=admin\n") != want {
			t.Errorf("%s: %v\n%s", v.Hosts[i].Name, err, text)
		}
	}
	p := MakePlan(v, nil, nil)
	if diff := cmp.Diff([]Storage{{"local", "local", true}, {"rbd", "ceph", false}}, p.Storage); diff != "" {
		t.Error(diff)
	}
}

// TestRedHat checks the commands for the RHEL family.
func TestRedHat(t *testing.T) {
	f := &Facts{SystemID: "rocky", SystemLike: "rhel centos fedora", SystemVersion: "8.9", System: "Rocky Linux 8.9"}
	if got := evalSystem(f); got.Level != preflight.LevelFail || !strings.Contains(got.Remedy, "9 or newer") {
		t.Errorf("%+v", got)
	}
	if got := evalClock(f, 2*time.Minute, 0); !strings.Contains(got.Remedy, "dnf install -y chrony") {
		t.Errorf("%+v", got)
	}
	if got := CommandOf(f.system()); got != "/usr/local/bin/cloister" {
		t.Errorf("CommandOf = %s, want /usr/local/bin/cloister", got)
	}
}

func TestUnknownChecks(t *testing.T) {
	facts := map[string]*Facts{"a": {Findings: []preflight.Finding{{Check: "disk"}, {Check: "clock"}}}}
	if got := unknownChecks(facts, []string{"disk", "disc"}); len(got) != 1 || got[0] != `unknown check "disc": the checks are clock, disk` {
		t.Errorf("%q", got)
	}
}
