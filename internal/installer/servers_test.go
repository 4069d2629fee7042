package installer

import (
	"errors"
	"strings"
	"testing"
)

// replica returns the facts of one of several servers of cluster x. members are the servers that its leader lists.
func replica(name string, members ...string) *Facts {
	f := &Facts{Role: RoleServer, ID: name, Access: Access{ClusterID: "x"}, Installed: true, SettingsCurrent: true, ServiceCurrent: true, Running: len(members) > 0}
	for _, m := range members {
		f.Members = append(f.Members, Member{ID: m, Name: m, Role: RoleServer})
	}
	return f
}

func TestPlanOfSeveralServers(t *testing.T) {
	const founds, joins, waits, separate = "program settings service start", "program settings join service start", "waits for the server", "have separate copies"
	live := func(name string) *Facts { return replica(name, "a", "b", "c") }
	single := func(cluster string) *Facts {
		f := replica("")
		f.ClusterID, f.Running = cluster, cluster != ""
		return f
	}
	withProxy := single("x")
	withProxy.Members = []Member{{ID: "b", Name: "b", Role: RoleProxy}} // a server's proxy has the server's ID
	removed := replica("a")
	removed.Removed = true
	for name, tc := range map[string]struct {
		facts [3]*Facts
		want  [3]string
	}{
		"new":                             {[3]*Facts{{}, {}, {}}, [3]string{founds, joins, joins}},
		"installed":                       {[3]*Facts{live("a"), live("b"), live("c")}, [3]string{}},
		"first is dead":                   {[3]*Facts{nil, live("b"), live("c")}, [3]string{"dead"}},
		"first is wiped":                  {[3]*Facts{{}, live("b"), live("c")}, [3]string{joins}},
		"first is wiped, others stopped":  {[3]*Facts{{}, replica("b"), replica("c")}, [3]string{joins, "start", "start"}},
		"only a dead one may have data":   {[3]*Facts{{}, {}, nil}, [3]string{"server c was not inspected", waits, "dead"}},
		"only the first may have data":    {[3]*Facts{nil, {}, {}}, [3]string{"dead", waits, waits}},
		"first was removed":               {[3]*Facts{removed, replica("b", "b", "c"), replica("c", "b", "c")}, [3]string{"join start"}},
		"only a removed one has data":     {[3]*Facts{removed, {}, {}}, [3]string{"restore a backup", waits, waits}},
		"first has founded its own":       {[3]*Facts{single("y"), live("b"), live("c")}, [3]string{"is a member of cluster y"}},
		"the single server is not first":  {[3]*Facts{{}, single("x"), {}}, [3]string{joins, "", joins}},
		"recovered":                       {[3]*Facts{replica("a"), single("x"), {}}, [3]string{"join start", "", joins}},
		"restored with an old proxy":      {[3]*Facts{withProxy, replica("b"), {}}, [3]string{"", "join start", joins}},
		"recovered and stopped":           {[3]*Facts{replica("a"), single(""), replica("c")}, [3]string{separate, waits, waits}},
		"recovered, but the old ones run": {[3]*Facts{single("x"), live("b"), live("c")}, [3]string{separate, waits, waits}},
	} {
		facts, failed := map[string]*Facts{}, map[string]string{}
		for i, host := range []string{"a", "b", "c"} {
			if tc.facts[i] == nil {
				failed[host] = "dead"
			} else {
				facts[host] = tc.facts[i]
			}
		}
		for i, w := range MakePlan(list(t, "[server]\na\nb\nc"), facts, failed).Hosts {
			if got, want := strings.Join(w.Steps, " ")+w.Refused, tc.want[i]; got != want && (want == "" || !strings.Contains(w.Refused, want)) {
				t.Errorf("%s: %s: %q, want %q", name, w.Host, got, want)
			}
		}
	}
}

// TestNodesStayWithoutALeader checks that a node is neither joined again nor redirected while the servers cannot list their members.
func TestNodesStayWithoutALeader(t *testing.T) {
	server, node := replica("b"), replica("n")
	server.Running, server.Advertise = true, "b:3003"
	node.Role, node.Running, node.Servers = RoleNode, true, []string{"a:3003"}
	if p := MakePlan(list(t, "[server]\na\nb\n[node]\nn"), map[string]*Facts{"b": server, "n": node}, nil); p.Changes() || len(p.Refused()) > 0 {
		t.Errorf("%+v", p)
	}
}

func TestSettingsOfSeveralServers(t *testing.T) {
	in := installerWithSettings(t, list(t, "[server]\na\nb ip=10.0.0.2\nc cloister_cluster_advertise=c.test:3003"),
		map[string]any{"cluster-advertise": "a.test:3003", "backup-passphrase-file": "/p"})
	for i, address := range []string{"a.test", "10.0.0.2", "c.test"} {
		if want := "\nbackup-passphrase-file: /p\ncluster-advertise: " + address + ":3003\n"; !strings.Contains(in.sessions[i].settings, want) {
			t.Errorf("want %q in\n%s", want, in.sessions[i].settings)
		}
	}
}

// TestNFSServerStays checks that only one server runs NFS, and that neither its failure nor a new order changes the storage class.
func TestNFSServerStays(t *testing.T) {
	const vars, class = "\n[all:vars]\nnfs_server_enable=true", "path=/volumes server=10.0.0.1"
	in := installerWithSettings(t, list(t, "[server]\nb ip=10.0.0.2\na ip=10.0.0.1"+vars), nil)
	in.find("a").existing.OwnNFS = true
	if _, err := in.computeSettings(); err != nil || !in.storageOf(in.find("a")).ServesNFS || in.storageOf(in.find("b")).ServesNFS {
		t.Errorf("want only a to serve NFS: %v", err)
	}
	in = installerWithSettings(t, list(t, "[server]\na\nb ip=10.0.0.2"+vars), nil, "", in.find("b").settings)
	in.fail(in.find("a"), errors.New("dead"))
	if _, err := in.computeSettings(); err != nil || !strings.Contains(in.find("b").settings, class) {
		t.Errorf("%v; want %q in\n%s", err, class, in.find("b").settings)
	}
}
