package api_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// The fields that E2B responses always have.
const (
	contractSandbox  = "sandboxID templateID clientID envdVersion envdAccessToken"
	contractListed   = "sandboxID templateID clientID envdVersion startedAt endAt cpuCount memoryMB diskSizeMB state pausedRetentionSeconds expiresAt"
	contractMetric   = "timestamp timestampUnix cpuCount cpuUsedPct memUsed memTotal memCache diskUsed diskTotal"
	contractTemplate = "templateID buildID buildStatus buildCount aliases names cpuCount memoryMB diskSizeMB envdVersion public spawnCount " +
		"createdAt updatedAt lastSpawnedAt createdBy"
)

// TestContract calls every operation of the SDKs. Each must respond with its required fields. ID, TEMPLATE and BUILD are
// placeholders for existing resources.
func TestContract(t *testing.T) {
	_, c := newCaller(t)
	id := c.create(t, `{"templateID":"base"}`)
	for _, op := range []struct {
		method, path, body string
		status             int
		// fields are those of the response or, for a list, of its first element.
		fields string
	}{
		{"GET", "/default-templates", "", 200, contractTemplate},
		{"GET", "/api-keys", "", 200, "id name mask createdAt"},
		{"POST", "/api-keys", `{"name":"ci"}`, 201, "id key mask name createdAt"},
		{"GET", "/sandboxes", "", 200, contractListed},
		{"POST", "/sandboxes", `{"templateID":"base"}`, 201, contractSandbox},
		{"GET", "/sandboxes/ID", "", 200, contractListed + " lifecycle network allowInternetAccess envdAccessToken"},
		{"POST", "/sandboxes/ID/connect", `{"timeout":60}`, 200, contractSandbox},
		{"POST", "/sandboxes/ID/fork", `{"count":1}`, 201, "sandbox"},
		{"GET", "/sandboxes/ID/logs", "", 200, "logs logEntries"},
		{"GET", "/sandboxes/ID/metrics", "", 200, contractMetric},
		{"PUT", "/sandboxes/ID/disk", `{"diskSizeMB":65536}`, 409, ""},
		{"PUT", "/sandboxes/ID/network", `{}`, 204, ""},
		{"PUT", "/sandboxes/ID/network", `{"rules":{"a.test":[{"transform":{"body":{"resolveSecrets":["a"]}}}]}}`, 501, ""},
		{"PUT", "/sandboxes/ID/paused-retention", `{"pausedRetentionSeconds":null}`, 204, ""},
		{"POST", "/sandboxes/ID/refreshes", `{"duration":60}`, 204, ""},
		{"POST", "/sandboxes/ID/snapshots", `{"name":"saved","memory":false}`, 201, "snapshotID names"},
		{"POST", "/sandboxes/ID/timeout", `{"timeout":600}`, 204, ""},
		{"POST", "/sandboxes/ID/pause", `{"memory":true}`, 204, ""},
		{"POST", "/sandboxes/ID/resume", `{"timeout":600}`, 201, contractSandbox},
		{"GET", "/sandboxes/metrics?sandbox_ids=ID", "", 200, "sandboxes"},
		{"POST", "/secrets", `{"name":"a","value":"b"}`, 201, "secretID name currentVersion metadata createdAt updatedAt"},
		{"GET", "/secrets", "", 200, "secretID"},
		{"GET", "/secrets/a", "", 200, "secretID"},
		{"POST", "/secrets/a", `{"value":"b"}`, 200, "secretID"},
		{"DELETE", "/secrets/a", "", 204, ""},
		{"GET", "/snapshots", "", 200, "snapshotID names"},
		{"GET", "/teams", "", 200, "teamID name apiKey isDefault"},
		{"GET", "/teams/default/metrics", "", 200, ""},
		{"GET", "/teams/other/metrics", "", 404, ""},
		{"GET", "/teams/default/metrics/max?metric=concurrent_sandboxes", "", 200, "timestamp timestampUnix value"},
		{"GET", "/teams/default/metrics/max?metric=other", "", 400, ""},
		{"GET", "/templates", "", 200, contractTemplate},
		{"GET", "/templates/TEMPLATE", "", 200, contractTemplate + " builds"},
		{"PATCH", "/templates/TEMPLATE", `{"public":true}`, 200, ""},
		{"GET", "/templates/TEMPLATE/builds", "", 200, "buildID status createdAt updatedAt cpuCount memoryMB tags"},
		{"GET", "/templates/TEMPLATE/builds/BUILD/logs", "", 200, "logs"},
		{"GET", "/templates/TEMPLATE/builds/BUILD/status", "", 200, "templateID buildID status logs logEntries"},
		{"GET", "/templates/TEMPLATE/files/abc", "", 201, "present"},
		{"GET", "/templates/TEMPLATE/tags", "", 200, "tag buildID createdAt"},
		{"GET", "/templates/TEMPLATE/tags/default/assignments", "", 200, "data nextCursor"},
		{"GET", "/templates/TEMPLATE/tags/count", "", 200, "total"},
		{"GET", "/templates/TEMPLATE/tags/exists?tag=default", "", 200, "exists normalizedTag"},
		{"GET", "/templates/TEMPLATE/tags/groups", "", 200, "tags nextCursor"},
		{"GET", "/templates/aliases/base", "", 200, "templateID public"},
		{"POST", "/templates/tags", `{"target":"base:default","tags":["v1"]}`, 201, "buildID tags"},
		{"DELETE", "/templates/tags", `{"name":"base","tags":["v1"]}`, 204, ""},
		{"GET", "/unstable/teams/default/limits", "", 200, "limits"},
		{"GET", "/unstable/teams/default/status", "", 200, "isBanned isBlocked blockedReason"},
		{"GET", "/v2/sandboxes", "", 200, contractListed},
		{"POST", "/v2/sandboxes", `{"templateID":"base"}`, 201, contractSandbox},
		{"POST", "/v2/sandboxes/ID/connect", "", 200, contractSandbox},
		{"GET", "/v2/sandboxes/ID/logs", "", 200, "logs"},
		{"GET", "/v2/templates", "", 200, contractTemplate},
		{"GET", "/v2/templates/TEMPLATE", "", 200, contractTemplate + " isDefault defaultBuild"},
		{"PATCH", "/v2/templates/TEMPLATE", `{"public":false}`, 200, "names"},
		{"POST", "/v3/templates", `{"name":"mine"}`, 202, "templateID buildID names aliases tags public"},
		{"POST", "/v2/templates/TEMPLATE/builds/BUILD", `{"fromImage":"a"}`, 409, ""}, // it has been built
		{"POST", "/volumes", `{"name":"a"}`, 201, "volumeID name token"},
		{"GET", "/volumes", "", 200, "volumeID name"},
		{"GET", "/volumes/a", "", 200, "volumeID name token"},
		{"DELETE", "/volumes/a", "", 204, ""},
		{"DELETE", "/templates/mine", "", 204, ""},
		{"DELETE", "/sandboxes/ID", "", 204, ""},
	} {
		t.Run(op.method+" "+op.path, func(t *testing.T) {
			path := strings.NewReplacer("TEMPLATE", string(servertest.BaseID), "BUILD", servertest.BaseBuild, "ID", id).Replace(op.path)
			w := c.do(op.method, path, op.body)
			if w.Code != op.status {
				t.Fatalf("%d %s, want %d", w.Code, w.Body, op.status)
			}
			checkForm(t, w)
			if op.fields == "" || w.Code == http.StatusNoContent {
				return
			}
			text := w.Body.Bytes()
			if text[0] == '[' {
				text = decode[[]json.RawMessage](t, w)[0]
			}
			var got map[string]any
			if err := json.Unmarshal(text, &got); err != nil {
				t.Fatal(err)
			}
			for field := range strings.FieldsSeq(op.fields) {
				if _, ok := got[field]; !ok {
					t.Errorf("no %s in %s", field, text)
				}
			}
		})
	}
}
