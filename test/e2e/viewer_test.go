package e2e_test

import (
	"encoding/json"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// readAs returns the body of a GET request. Of a stream, it returns what arrives at once.
func readAs(t *testing.T, key, url string) string {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("X-Api-Key", key)
	res, err := (&http.Client{Timeout: time.Minute}).Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	defer time.AfterFunc(2*time.Second, func() { _ = res.Body.Close() }).Stop()
	body, _ := io.ReadAll(res.Body)
	return string(body)
}

// routesWith calls every GET route for a sandbox, and returns those whose responses contain text.
func routesWith(t *testing.T, d *harness.Daemon, key, id, text string) (found []string) {
	t.Helper()
	var spec struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal([]byte(readAs(t, d.Key, d.APIURL+"/v1/openapi.json")), &spec); err != nil || len(spec.Paths) < 50 {
		t.Fatalf("%d paths: %v", len(spec.Paths), err)
	}
	paths := []string{
		"/sandboxes", "/v2/sandboxes", "/sandboxes/{id}", "/sandboxes/{id}/logs", "/v2/sandboxes/{id}/logs", "/sandboxes/{id}/metrics",
		"/events/sandboxes", "/events/sandboxes/{id}", "/metrics",
	}
	for path, methods := range spec.Paths {
		if methods["get"] != nil {
			paths = append(paths, path)
		}
	}
	parameter := regexp.MustCompile(`\{[^}]+\}`)
	for _, path := range paths {
		if strings.Contains(readAs(t, key, d.APIURL+parameter.ReplaceAllString(path, id)), text) {
			found = append(found, path)
		}
	}
	return found
}

func TestViewerReadsNoCommandText(t *testing.T) {
	const marker = "made-up-password"
	d := harness.Start(t, "--pool-min", "0", "--pool-max", "0")
	cli := func(args ...string) string {
		t.Helper()
		out, code := d.CLI(t.Context(), args...)
		if code != 0 {
			t.Fatalf("cloister %v exits with %d", args, code)
		}
		return strings.TrimSpace(out)
	}
	viewer, err := d.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "viewer", Role: "viewer"})
	if err != nil {
		t.Fatal(err)
	}
	cli("project", "command-text", "default", "on")
	id := cli("sandbox", "create")
	cli("sandbox", "exec", id, "--", "sh", "-c", "true "+marker)
	if log := readAs(t, viewer.Secret, d.APIURL+"/v1/sandboxes/"+id+"/logs"); !strings.Contains(log, "process started") {
		t.Errorf("the viewer's log lacks the process: %s", log)
	}
	for _, state := range []string{"running", "killed"} {
		if state == "killed" {
			cli("sandbox", "kill", id)
		}
		if len(routesWith(t, d, d.Key, id, marker)) == 0 {
			t.Errorf("%s: no route shows the command to an administrator", state)
		}
		if found := routesWith(t, d, viewer.Secret, id, marker); len(found) > 0 {
			t.Errorf("%s: a viewer reads the command in %q", state, found)
		}
	}
}
