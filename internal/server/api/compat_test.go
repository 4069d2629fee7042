package api_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestMaster calls the master/slave routes.
func TestMaster(t *testing.T) {
	cluster, _, _ := joinable(t)
	c := &caller{handler: cluster.Handler(), key: cluster.Key(t)}
	ask := func(method, path, body string) (int, string) {
		r := httptest.NewRequest(method, path, strings.NewReader(body))
		r.Header.Set("X-Slave-Token", c.key)
		w := httptest.NewRecorder()
		c.handler.ServeHTTP(w, r)
		return w.Code, w.Body.String()
	}
	want := func(method, path, body string, status int, parts ...string) {
		t.Helper()
		code, text := ask(method, path, body)
		for _, part := range parts {
			if !strings.Contains(text, part) {
				t.Errorf("%s %s %s: %s; want %q", method, path, body, text, part)
			}
		}
		if code != status {
			t.Errorf("%s %s %s: %d %s; want %d", method, path, body, code, text, status)
		}
	}
	status, text := ask("GET", "/slaves/aaaaaa", "")
	var one map[string]any
	if err := json.Unmarshal([]byte(text), &one); err != nil || status != http.StatusOK {
		t.Fatalf("%d %s", status, text)
	}
	for _, field := range []string{"id", "name", "hostname", "port", "status", "last_heartbeat", "total_cpu", "total_mem", "total_disk"} {
		if one[field] == nil {
			t.Errorf("a slave has no %s: %s", field, text)
		}
	}
	want("GET", "/slaves", "", http.StatusOK, `[{"id":"aaaaaa"`, `"status":"Online"`)
	want("GET", "/host/info", "", http.StatusOK, `"total_mem":`)
	want("PATCH", "/v1/nodes/aaaaaa", `{"cordoned":true}`, http.StatusOK)
	want("GET", "/slaves", "", http.StatusOK, `"status":"Maintenance"`)
	want("GET", "/slaves/nobody", "", http.StatusNotFound)
	want("POST", "/slaves", `{"name":"two; reboot"}`, http.StatusBadRequest, "two; reboot")
	want("POST", "/slaves", `{"name":"two","hostname":"two.test","port":8080,"api_key":"k"}`, http.StatusCreated,
		`"join_command":"cloister join `, "--node-name two", "does not connect to hostname or port", "does not store api_key", "GET /slaves lists it after")
	want("GET", "/vms/none", "", http.StatusNotFound, "does not exist")
	want("DELETE", "/slaves/aaaaaa", "", http.StatusNoContent)
	r := httptest.NewRequest(http.MethodGet, "/slaves", nil)
	w := httptest.NewRecorder()
	if c.handler.ServeHTTP(w, r); w.Code != http.StatusUnauthorized {
		t.Errorf("without a key: %d", w.Code)
	}
}
