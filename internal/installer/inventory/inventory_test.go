package inventory

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"
)

// describe formats one host per line, including passwords, for comparison.
func describe(v *Inventory) string {
	var b strings.Builder
	for _, m := range v.Hosts {
		fmt.Fprintf(&b, "%s", m.Name)
		for _, r := range []struct {
			is   bool
			name string
		}{{m.Server, "server"}, {m.Node, "node"}, {m.Proxy, "proxy"}, {m.Spare, "spare"}, {m.Local, "local"}} {
			if r.is {
				b.WriteString(" " + r.name)
			}
		}
		fmt.Fprintf(&b, " %s:%d", m.Host, m.Port)
		for _, f := range []struct{ name, value string }{
			{"ip", strings.TrimPrefix(m.Address.String(), "invalid IP")}, {"user", m.User}, {"pass", string(m.Password)}, {"sudo", string(m.SudoPassword)}, {"key", m.KeyFile}, {"jump", m.Jump},
		} {
			if f.value != "" {
				b.WriteString(" " + f.name + "=" + f.value)
			}
		}
		b.WriteString("\n")
	}
	return strings.TrimSuffix(b.String(), "\n")
}

const plainFile = `# three machines
[all]
master ansible_connection=local ip=192.0.2.1
node1 ansible_host=192.0.2.2 ip=192.0.2.2 ansible_user=ada ansible_become_pass='pa#ss word'
node2	ansible_host=192.0.2.3	ansible_ssh_pass=Qw#1

[kube-master]
master

[kube-node]
node1
node2

[etcd]
master

[k8s-cluster:children]
kube-node
kube-master
`

const plainMachines = `master server local master:22 ip=192.0.2.1
node1 node 192.0.2.2:22 ip=192.0.2.2 user=ada sudo=pa#ss word
node2 node 192.0.2.3:22 pass=Qw#1`

func utf16Of(text string, order []byte) string {
	out := append([]byte(nil), order...)
	for _, u := range utf16.Encode([]rune(text)) {
		pair := []byte{byte(u), byte(u >> 8)}
		if order[0] == 0xfe {
			pair[0], pair[1] = pair[1], pair[0]
		}
		out = append(out, pair...)
	}
	return string(out)
}

// TestHandWrittenFiles covers hand-written files and the encodings of other operating systems.
func TestHandWrittenFiles(t *testing.T) {
	const one = "[server]\n"
	for _, tc := range []struct{ name, file, want string }{
		{"plain", plainFile, plainMachines},
		{"byte order mark", "\ufeff" + plainFile, plainMachines},
		{"Notepad's Unicode", utf16Of(strings.ReplaceAll(plainFile, "\n", "\r\n"), []byte{0xff, 0xfe}), plainMachines},
		{"UTF-16, big endian", utf16Of(plainFile, []byte{0xfe, 0xff}), plainMachines},
		{"Windows line ends", strings.ReplaceAll(plainFile, "\n", "\r\n"), plainMachines},
		{"two files in one", "[node]\n\ufeff" + plainFile, plainMachines},
		{"spaces around", "  " + strings.ReplaceAll(plainFile, "\n", " \n\t"), plainMachines},
		{"no-break space", strings.ReplaceAll(plainFile, " ansible_user", "\u00a0ansible_user"), plainMachines},
		{"newer names of groups", strings.NewReplacer("kube-master", "kube_control_plane", "kube-node", "kube_node", "k8s-cluster", "k8s_cluster").Replace(plainFile), plainMachines},
		{"range", "[server]\ns\n[node]\nn[08:10] ansible_user=u\n[proxy]\np-[a:b].lan", "s server s:22\nn08 node n08:22 user=u\nn09 node n09:22 user=u\nn10 node n10:22 user=u\np-a.lan proxy p-a.lan:22\np-b.lan proxy p-b.lan:22"},
		{"range with a step", "[server]\nn[2:10:4]", "n2 server n2:22\nn6 server n6:22\nn10 server n10:22"},
		{"six servers", "[etcd]\n[a:e]x\n[kube-master]\nf", "ax server ax:22\nbx server bx:22\ncx server cx:22\ndx server dx:22\nex node spare ex:22\nf server f:22"},
		{"port", one + "a:2222", "a server a:2222"},
		{"IPv6", one + "[2001:db8::1]:2222 ansible_user=u", "2001:db8::1 server 2001:db8::1:2222 user=u"},
		{"addresses as names", one + "192.0.2.7", "192.0.2.7 server 192.0.2.7:22"},
		{"several roles", "[server]\na\n[node]\na\nb\n[proxy]\nb", "a server node a:22\nb node proxy b:22"},
		{"double quotes", one + `a ansible_ssh_pass="a \"b\" 'c' \\ #d" # not this`, `a server a:22 pass=a "b" 'c' \ #d`},
		{"quotes within quotes", one + `a ansible_ssh_pass='"x#y"'`, "a server a:22 pass=x#y"},
		{"comment after a host", one + "a ansible_user=u #ansible_port=5", "a server a:22 user=u"},
		{"group's variables", "[server]\na\nb ansible_port=3\n[server:vars]\nansible_port = 2 # ours\nansible_ssh_pass= a #b \nansible_user='u'", "a server a:2 user=u pass=a #b\nb server b:3 user=u pass=a #b"},
		{"child group wins", "[all:vars]\nansible_port=1\n[server:vars]\nansible_port=2\n[rack:vars]\nansible_port=3\n[rack]\na\n[server:children]\nrack", "a server a:3"},
		{"older names", one + "a ansible_ssh_host=h ansible_ssh_port=5 ansible_ssh_user=u ansible_password=p ansible_become=yes ansible_ssh_private_key_file=~/k", "a server h:5 user=u pass=p key=~/k"},
		{"jump host", one + `a ansible_ssh_common_args='-o ProxyJump=u@j:5'` + "\n" + `b ansible_ssh_common_args="-J k,l"`, "a server a:22 jump=u@j:5\nb server b:22 jump=k,l"},
		{"a host in no group", "lonely\n" + one + "a", "a server a:22"},
		{"a server by another name", "[etcd]\na\n[kube-node]\na\nb", "a server node a:22\nb node b:22"},
		{"semicolons", "; old\n" + one + ";b\na", "a server a:22"},
	} {
		v, err := Parse(Source{"hosts.ini", []byte(tc.file)}, Source{})
		if err != nil {
			t.Errorf("%s: %v", tc.name, err)
		} else if got := describe(v); got != tc.want {
			t.Errorf("%s:\n%s\nwant\n%s", tc.name, got, tc.want)
		}
	}
}

// TestErrorPositions checks that each error has its position and contains no password.
func TestErrorPositions(t *testing.T) {
	for _, tc := range []struct{ name, file, want string }{
		{"upper case", "[server]\nNode1", "h.ini:2:1: host Node1: names are lower-case: use node1"},
		{"group in upper case", "[Server]\na", "h.ini:1:1: group Server: groups are lower-case: use server"},
		{"word processor's quotes", "[server]\na ansible_ssh_pass=“hunter2”", "h.ini:2:20: “ is a typographic quote"},
		{"open quote", "[server]\na ansible_ssh_pass='hunter2", "h.ini:2:20: unterminated quote '"},
		{"space in a password", "[server]\na ansible_ssh_pass=my hunter2", "h.ini:2:23: expected KEY=VALUE"},
		{"spaces around =", "[server]\na ansible_user = u", "h.ini:2:3: expected KEY=VALUE"},
		{"invisible", "[server]\na\u200bb", "h.ini:2:2: an invisible character (U+200B)"},
		{"another encoding", "[server]\n# f\xfcr\na ansible_user=J\xfcrg", "h.ini:3:17: invalid UTF-8"},
		{"a program", "\x7fELF\x00", "h.ini:1:1: contains a zero byte"},
		{"bad range", "[server]\nn[1-3]", "h.ini:2:1: range [1-3]: expected [FIRST:LAST]"},
		{"range backwards", "[server]\nn[3:1]", "h.ini:2:1: range [3:1]"},
		{"unterminated range", "[server]\n n[1:99999999]", "h.ini:2:2: range [1:99999999]"},
		{"open bracket", "[server]\nn[1:3", "h.ini:2:1: host \"n[1:3\": the bracket [ is not closed"},
		{"open header", "[server\na", "h.ini:1:1: expected a group name"},
		{"odd section", "[server:var]\na=b", "h.ini:1:1: [server:var]: expected [server], [server:vars]"},
		{"unknown child", "[server]\na\n[node:children]\nrack", `h.ini:4:1: group "rack" is not defined`},
		{"circle", "[server]\na\n[x:children]\ny\n[y:children]\nx", "contains itself"},
		{"no server", "[node]\na", "h.ini:1:1: no host is in [server]"},
		{"group in the plural", "[node]\nb\n[servers]\na", "[servers] (line 3): did you mean [server]?"},
		{"nothing", "", "h.ini:1:1: no host is in [server]"},
		{"duplicate host", "[server]\na ansible_host=192.0.2.1\nb ansible_host=192.0.2.1", "h.ini:3:1: b and a (h.ini:2:1) are both 192.0.2.1 port 22"},
		{"two local ones", "[server]\na ansible_connection=local\nb ansible_connection=local", "are both the local host"},
		{"port", "[server]\na ansible_port=0", "h.ini:2:16: ansible_port \"0\": expected a port"},
		{"address", "[server]\na ip=127.0.0.1", "h.ini:2:6: ip \"127.0.0.1\""},
		{"template", "[server]\na ansible_host={{x}}", "h.ini:2:16: ansible_host"},
		{"connection", "[server]\na ansible_connection=docker", "expected ssh or local"},
		{"variable without =", "[all:vars]\nansible_user root", "h.ini:2:1: expected KEY=VALUE"},
		{"name", "[server]\n-a", `h.ini:2:1: host "-a": names may contain only`},
	} {
		_, err := Parse(Source{"h.ini", []byte(tc.file)}, Source{})
		if err == nil || !strings.Contains(err.Error(), tc.want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v; want %s", tc.name, err, tc.want)
		}
	}
}

func TestYAMLInventory(t *testing.T) {
	const file = `all:
  vars: {ansible_user: ada}
  hosts:
    master: {ansible_connection: local, ip: 192.0.2.1}
  children:
    kube-master:
      hosts: master
    kube-node:
      hosts:
        node[1:2]: &login
          ansible_ssh_pass: a#b
        node3: {<<: *login, ansible_port: 2222}
    k8s-cluster:
      children: [kube-master, kube-node]
`
	v, err := Parse(Source{"hosts.YAML", []byte("\ufeff" + strings.ReplaceAll(file, "\n", "\r\n"))}, Source{})
	if err != nil {
		t.Fatal(err)
	}
	const want = "master server local master:22 ip=192.0.2.1 user=ada\nnode1 node node1:22 user=ada pass=a#b\n" +
		"node2 node node2:22 user=ada pass=a#b\nnode3 node node3:2222 user=ada pass=a#b"
	if got := describe(v); got != want {
		t.Errorf("%s\nwant\n%s", got, want)
	}
	for text, want := range map[string]string{
		"server:\n\thosts: a":                                            "h.yml:2:2: invalid YAML",
		"server:\n  hosts:\n    A:\n":                                    "h.yml:3:5: host A: names are lower-case",
		"server:\n  host: a":                                             "h.yml:2:3: \"host\": a group can contain only hosts, vars and children",
		"server:\n  hosts: {a: , a: }":                                   "h.yml:2:16: duplicate key \"a\"",
		"server: {hosts: a}\n---\nnode: {}":                              "a second YAML document",
		"# f\xfcr\nserver:\n  hosts: {a: {ansible_password: 'J\xfcrg'}}": "h.yml:3:34: invalid UTF-8",
		"- a": "h.yml:1:1: expected one KEY: VALUE",
		"a: &a\n  children: {b: *a}\nserver: {hosts: c}": "h.yml",
	} {
		if _, err := Parse(Source{"h.yml", []byte(text)}, Source{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v; want %s", text, err, want)
		}
	}
}

func TestWarnings(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"hosts.ini": "[server]\na local_release_dir={{ansible_env.HOME}}/x ansible_ssh_pass=hunter#2 ansible_ssh_common_args='-o StrictHostKeyChecking=no'\n[node]\na ansible_port=5\nb ansible_port=5\nb ansible_port=6\n",
		"vars.yaml": "kube_version: v1.12\nkube_pods_subnet: 10.233.64.0/18\nkube_service_addresses: 10.233.0.0/18\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	v, err := Read(filepath.Join(dir, "hosts.ini"))
	if err != nil {
		t.Fatal(err)
	}
	all := strings.Join(v.Warnings, "\n")
	for _, want := range []string{
		"contains a #", "hosts.ini:2:61: a password is in a file that others can read", "hosts.ini:6:16: ansible_port of b is set again",
		"ignored: ansible_ssh_common_args (hosts.ini:2), kube_version (vars.yaml:1), local_release_dir (hosts.ini:2)",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("%s\nwant %s", all, want)
		}
	}
	if p, err := Parse(Source{"h.ini", []byte("[server]\na cloister_proxy_addr=0.0.0.0:3002\n[all:vars]\ncloister_log_level=warn")}, Source{}); err != nil ||
		p.Hosts[0].Settings["proxy-addr"] != "0.0.0.0:3002" || p.Hosts[0].Settings["log-level"] != "warn" {
		t.Errorf("%+v, %v", p, err)
	}
	if p, err := Parse(Source{"h.ini", []byte("[server]\na ansible_hots=192.0.2.1")}, Source{}); err != nil || !strings.Contains(p.Warnings[0], "ansible_hots (h.ini:2; did you mean ansible_host?)") {
		t.Errorf("%+v, %v", p, err)
	}
	if p, err := Parse(Source{"h.ini", []byte("[server]\na ansible_ssh_common_args='-J b -o StrictHostKeyChecking=no'\n[k8s-cluster:children]\nserver")}, Source{}); err != nil ||
		len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "ignored: ansible_ssh_common_args except its ProxyJump (h.ini:2)") {
		t.Errorf("%+v, %v", p, err)
	}
	for text, place := range map[string]string{"10.77.5.313": "h.ini:2:1", "a ansible_host=10.77.5.313": "h.ini:2:16"} {
		if _, err := Parse(Source{"h.ini", []byte("[server]\n" + text)}, Source{}); err == nil || !strings.Contains(err.Error(), place+": 10.77.5.313 is not a valid IPv4 address") {
			t.Errorf("%s: %v", text, err)
		}
	}
	if v.Cluster.Range.String() != "10.233.64.0/18" || v.Cluster.Services.String() != "10.233.0.0/18" {
		t.Errorf("%+v", v.Cluster)
	}
	shown, err := json.Marshal(v)
	if text := all + string(shown) + fmt.Sprintf("%v %+v %#v", v.Hosts, v.Hosts, v.Hosts); err != nil || strings.Contains(text, "hunter") {
		t.Errorf("%v: the output contains a password: %s", err, text)
	}
	if _, err := Read(filepath.Join(dir, "none.ini")); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}
