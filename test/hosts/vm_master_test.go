package hosts_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// script is a client of the master/slave compatibility API.
type script struct {
	t         *testing.T
	http      *http.Client
	base, key string
}

// ask sends a request and checks the status. It returns the response as a JSON object, if it is one, and as text.
func (s *script) ask(method, path, body string, status int) (map[string]any, string) {
	s.t.Helper()
	req, err := http.NewRequestWithContext(s.t.Context(), method, s.base+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	req.Header.Set("X-Slave-Token", s.key)
	resp, err := s.http.Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	raw, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != status {
		s.t.Fatalf("%s %s %s: %s %s, %v; want %d", method, path, body, resp.Status, raw, err, status)
	}
	var out map[string]any
	_ = json.Unmarshal(raw, &out) // it may be a list, or empty
	return out, string(raw)
}

// TestMasterAndSlaves uses the master/slave compatibility API to add a node and create a VM on it. It then stops, starts and deletes the
// VM.
func TestMasterAndSlaves(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Flags: fastFailureFlags()})
	s := &script{t: t, http: c.Server.HTTP(), base: "http://127.0.0.1:3000", key: masterKey(t, c)}
	t.Cleanup(s.http.CloseIdleConnections)
	if out, code := c.Server.CLI(t.Context(), "image", "add", "small", smallDisk(t)); code != 0 {
		t.Fatal(out)
	}
	expected, _ := s.ask("POST", "/slaves", `{"name":"slave-2"}`, http.StatusCreated)
	command, _ := expected["join_command"].(string)
	words := strings.Fields(command)
	if len(words) < 4 || words[0] != "cloister" || words[1] != "join" {
		t.Fatalf("%v; want a cloister join command", expected)
	}
	slave := c.Lab.Machine("two")
	slave.Start(append(words[1:], fastFailureFlags()...)...)
	status := func(path, want string) func(context.Context) bool {
		return func(context.Context) bool {
			got, _ := s.ask("GET", path, "", http.StatusOK)
			return got["status"] == want
		}
	}
	c.Wait("the new slave to be online", status("/slaves/slave-2", "Online"))
	two, _ := s.ask("GET", "/slaves/slave-2", "", http.StatusOK)
	id, _ := two["id"].(string)
	if _, all := s.ask("GET", "/slaves", "", http.StatusOK); !strings.Contains(all, id) || id == "" {
		t.Errorf("slaves %s; want %q among them", all, id)
	}

	made, _ := s.ask("POST", "/vms", `{"name":"web","image":"small","slave_id":"`+id+`","cpu":1,"memory":64,"disk":1}`, http.StatusCreated)
	if made["slave_id"] != id || made["password"] == "" || made["password"] == nil {
		t.Errorf("created %v; want a VM on %s with a password", made, id)
	}
	vm, _ := made["id"].(string)
	c.Wait("the VM to run", status("/vms/"+vm, "Running"))
	talk(t, c.Client(), "web", "", "start 1")
	if host, _ := s.ask("GET", "/host/info", "", http.StatusOK); host["slaves"] != 2.0 || host["used_cpu"] != 1.0 || host["total_mem"] == 0.0 || host["real_mem"] == nil || host["real_mem"] == 0.0 {
		t.Errorf("host %v; want two slaves and one CPU in use", host)
	}
	if _, all := s.ask("GET", "/vms", "", http.StatusOK); !strings.Contains(all, vm) {
		t.Errorf("VMs %v; want one", all)
	}
	s.ask("POST", "/slaves/heartbeat", "", http.StatusNotImplemented)
	s.ask("POST", "/vms/"+vm+"/stop", "", http.StatusOK)
	c.Wait("the VM to be off", status("/vms/"+vm, "Stopped"))
	s.ask("POST", "/vms/"+vm+"/start", "", http.StatusOK)
	talk(t, c.Client(), "web", "", "start 2")
	s.ask("DELETE", "/slaves/"+id, "", http.StatusConflict) // it still has a VM
	s.ask("DELETE", "/vms/"+vm, "", http.StatusNoContent)
	s.ask("GET", "/vms/"+vm, "", http.StatusNotFound)

	slave.Kill()
	c.Wait("the slave to be offline", status("/slaves/"+id, "Offline"))
	s.ask("DELETE", "/slaves/"+id, "", http.StatusNoContent)
	s.ask("GET", "/slaves/"+id, "", http.StatusNotFound)
}

// masterKey returns an API key for the script.
func masterKey(t *testing.T, c *harness.Cluster) string {
	t.Helper()
	out, code := c.Server.CLI(t.Context(), "key", "create", "script", "--role", "admin", "-o", "json")
	var made struct {
		Secret string `json:"key"`
	}
	if err := json.Unmarshal([]byte(out), &made); err != nil || code != 0 || made.Secret == "" {
		t.Fatalf("key create: exit code %d, %s, %v", code, out, err)
	}
	return made.Secret
}
