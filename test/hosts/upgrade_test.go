package hosts_test

import (
	"encoding/json"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestReleasedDataOpens fills a data directory with the last release and opens it with this version. Running and paused sandboxes,
// snapshots, templates, keys and events must all survive.
func TestReleasedDataOpens(t *testing.T) { openDataOf(t, harness.LastRelease()) }

func TestOlderDataOpens(t *testing.T) {
	for _, commit := range harness.OlderReleases() {
		t.Run(commit, func(t *testing.T) { openDataOf(t, commit) })
	}
}

func openDataOf(t *testing.T, commit string) {
	t.Helper()
	d := harness.New(t, harness.Debian, "--pool-min", "0", "--pool-max", "0", "--reserved-disk", "16MiB", "--sandbox-disk", "256MiB")
	d.Use(harness.Release(t, commit))
	d.Up()
	c := d.Client()
	count := "while :; do printf . >> count; sleep 0.1; done </dev/null >/dev/null 2>&1 & echo precious > kept; sync"
	runs, paused := create(t, d), create(t, d)
	run(t, d, runs.ID, count)
	run(t, d, paused.ID, count)
	snapshot, err := c.CreateSnapshot(t.Context(), runs.ID, client.CreateSnapshotRequest{Name: "moment"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.PauseSandbox(t.Context(), paused.ID, "memory"); err != nil {
		t.Fatal(err)
	}
	var key client.CreatedKey
	if out, code := d.CLI(t.Context(), "key", "create", "program", "-o", "json"); code != 0 || json.Unmarshal([]byte(out), &key) != nil {
		t.Fatalf("key create: exit code %d: %s", code, out)
	}
	before, err := c.ListTemplates(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	d.Signal(syscall.SIGTERM)

	d.Use(harness.Binary(t))
	d.Up()
	d.Key = key.Secret
	c = d.Client()
	if after, err := c.ListTemplates(t.Context()); err != nil || len(after) != len(before) {
		t.Errorf("%d templates by the released key, %v; want %d", len(after), err, len(before))
	}
	if _, err := c.ResumeSandbox(t.Context(), paused.ID, client.ResumeSandboxRequest{TimeoutSeconds: 900}); err != nil {
		t.Fatal(err)
	}
	again, err := c.CreateSandbox(t.Context(), client.CreateSandboxRequest{Template: snapshot.ID, TimeoutSeconds: 900})
	if err != nil {
		t.Fatal(err)
	}
	for name, id := range map[string]string{"running": runs.ID, "paused": paused.ID, "snapshot": again.ID} {
		out := run(t, d, id, "cat kept; a=$(cat count); until b=$(cat count); [ ${#b} -gt ${#a} ]; do sleep 0.1; done; echo goes on")
		if !strings.Contains(out, "precious") || !strings.Contains(out, "goes on") {
			t.Errorf("%s: %q; want its file, and its process to go on", name, out)
		}
	}
	events, err := c.ListEvents(t.Context(), client.ListEventsOptions{SandboxID: paused.ID, Type: "paused", Limit: 10})
	if err != nil || len(events) != 1 {
		t.Errorf("%d events of before, %v; want 1", len(events), err)
	}
}
