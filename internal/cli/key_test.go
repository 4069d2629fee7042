package cli

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestRevokeKeyByNameIDOrValue revokes keys by name, by ID and by value. The value must never be printed.
func TestRevokeKeyByNameIDOrValue(t *testing.T) {
	w := newWorld(t)
	for _, by := range []string{"name", "id", "value", "value with a line end"} {
		var k client.CreatedKey
		if err := json.Unmarshal([]byte(w.must("key", "create", "agents", "--role", "sandboxes", "-o", "json")), &k); err != nil {
			t.Fatal(err)
		}
		called := map[string]string{"name": "agents", "id": k.ID, "value": k.Secret, "value with a line end": k.Secret + "\r\n"}[by]
		r := w.do("key", "revoke", called)
		if r.code != 0 || !strings.Contains(r.out, k.ID) || strings.Contains(r.err, "key show") || strings.Contains(r.out+r.err, k.Secret) {
			t.Errorf("revoke by %s: %+v; want the key revoked and its ID printed", by, r)
		}
		if r := w.do("key", "revoke", called); r.code == 0 || strings.Contains(r.out+r.err, k.Secret) {
			t.Errorf("second revoke by %s: %+v; want an error that does not contain the key", by, r)
		}
	}
	if r := w.do("key", "create", "x", "--role", ""); r.code != exitUsage || !strings.Contains(r.err, "--role is empty") {
		t.Errorf("an empty role: %+v", r)
	}
}

func TestRevokeNamesTheAccessThatRemains(t *testing.T) {
	w := newWorld(t)
	var k client.CreatedKey
	if err := json.Unmarshal([]byte(w.must("key", "create", "parent", "--role", "admin", "-o", "json")), &k); err != nil {
		t.Fatal(err)
	}
	w.must("key", "create", "child", "--role", "sandboxes", "--api-key", k.Secret)
	if r := w.do("key", "revoke", k.ID); !strings.Contains(r.err, "cloister key show "+k.ID) || !strings.Contains(w.must("key", "show", k.ID), "child") {
		t.Errorf("%+v; want the command that lists the key child", r)
	}
}

// TestViewerErrorNamesMissingPermission uses a sandbox with a read-only key.
func TestViewerErrorNamesMissingPermission(t *testing.T) {
	w := newWorld(t)
	i := slices.IndexFunc(w.env, func(s string) bool { return strings.HasPrefix(s, "E2B_API_KEY=") })
	w.env[i] = "E2B_API_KEY=" + w.cluster.KeyAs(t, types.KeyViewer) + "\r"
	w.must("sandbox", "ls")
	if r := w.do("sandbox", "exec", w.id, "true"); r.code == 0 || !strings.Contains(r.err, "the role sandboxes") {
		t.Errorf("%+v", r)
	}
}

func TestKeyWithALifetimeSaysSo(t *testing.T) {
	if r := newWorld(t).do("key", "create", "brief", "--role", "viewer", "--ttl", "1h"); !strings.Contains(r.err, "and expires at 2") {
		t.Errorf("%+v", r)
	}
}

func TestTinyCPUQuotaDoesNotRemoveTheLimit(t *testing.T) {
	w := newWorld(t)
	w.must("project", "quota", "default", "--cpus", "7")
	if r := w.do("project", "quota", "default", "--cpus", "0.0004"); r.code != exitUsage || !strings.Contains(r.err, "--cpus 0.0004: must be a number of CPUs") {
		t.Errorf("%+v; want an error about the value", r)
	}
	if out := w.must("project", "show", "default"); !regexp.MustCompile(`(?m)^cpus.* of 7$`).MatchString(out) {
		t.Errorf("the limit of 7 CPUs is gone:\n%s", out)
	}
}
