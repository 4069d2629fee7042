package inventory

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestTypoSuggestions checks the suggestions for misspelled groups and hosts.
func TestTypoSuggestions(t *testing.T) {
	for file, want := range map[string]string{
		"[server]\na\n[nodes]\nb":                                                           "b is in no role group ([server], [node], [proxy]): it is left unchanged; [nodes] (line 3): did you mean [node]?",
		"[server]\na\n[nodes]\na":                                                           "the group [nodes] assigns no role to a: did you mean [node]?",
		"[server]\na\n[node]\na\n[nodes]\na":                                                "",
		"[server]\na\n[wrokers]\nb":                                                         "did you mean [workers]?",
		"[server]\na\n[proxies]\nb":                                                         "did you mean [proxy]?",
		"gamma ansible_host=192.0.2.3\n[server]\na\n[node]\ngama":                           "h.ini:5:1: gama has no address or other variables: did you mean gamma?",
		"node1 ansible_host=192.0.2.3\n[server]\na\n[node]\nnode1\nnode2":                   "",
		"[rack]\nb\n[server]\na\n[node:children]\nrack\n[kube_node]\nc ansible_user=root\n": "",
	} {
		v, err := Parse(Source{"h.ini", []byte(file)}, Source{})
		if err != nil {
			t.Errorf("%q: %v", file, err)
			continue
		}
		if all := strings.Join(v.Warnings, "\n"); !strings.Contains(all, want) || want == "" && all != "" {
			t.Errorf("%q: %s; want %q", file, all, want)
		}
	}
}

// TestPrivatePasswordFile checks that there is no warning if only the owner can read the file.
func TestPrivatePasswordFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "hosts.ini")
	for mode, want := range map[os.FileMode]int{0o600: 0, 0o640: 1} {
		err := os.WriteFile(file, []byte("[server]\na ansible_ssh_pass=x\n"), mode)
		if err == nil {
			err = os.Chmod(file, mode)
		}
		v, readErr := Read(file)
		if err != nil || readErr != nil || len(v.Warnings) != want {
			t.Errorf("mode %o: %v, %v, %+v; want %d warnings", mode, err, readErr, v, want)
		}
	}
}
