package api_test

import (
	"bytes"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestIdempotencyKeysArePerCaller checks that idempotency keys are scoped to the API key.
func TestIdempotencyKeysArePerCaller(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	made := map[string]bool{}
	for range 2 {
		one := &caller{handler: c.Handler(), key: c.KeyAs(t, types.KeySandboxes)}
		for range 2 {
			w := one.do("POST", "/sandboxes", `{"templateID":"base","timeout":60}`, "Idempotency-Key", "job-1")
			if w.Code != http.StatusCreated {
				t.Fatalf("%d %s", w.Code, w.Body)
			}
			made[decode[struct{ SandboxID string }](t, w).SandboxID] = true
		}
	}
	if len(made) != 2 {
		t.Errorf("2 callers with 2 requests each have %d sandboxes: %v", len(made), made)
	}
}

// TestDefaultTemplateIsForAdministrators tries every way to change the default template.
func TestDefaultTemplateIsForAdministrators(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, tt := range []struct{ method, path, body string }{
		{"POST", "/v1/templates", `{"name":"base","from_template":"base"}`},
		{"POST", "/v1/templates", `{"name":"BASE:other","from_template":"base"}`},
		{"POST", "/v3/templates", `{"name":"base"}`},
		{"POST", "/templates/tags", `{"target":"base:default","tags":["other"]}`},
		{"DELETE", "/templates/tags", `{"name":"base","tags":["other"]}`},
		{"PATCH", "/templates/base", `{"public":true}`},
		{"PATCH", "/v1/templates/" + string(servertest.BaseID), `{"public":true}`},
		{"DELETE", "/v1/templates/base", ""},
	} {
		if w := (&caller{handler: c.Handler(), key: c.KeyAs(t, types.KeySandboxes)}).do(tt.method, tt.path, tt.body); w.Code != http.StatusForbidden ||
			!strings.Contains(w.Body.String(), "admin") {
			t.Errorf("%s %s %s: %d %s; want 403 and the role", tt.method, tt.path, tt.body, w.Code, w.Body)
		}
		if w := (&caller{handler: c.Handler(), key: c.Key(t)}).do(tt.method, tt.path, tt.body); w.Code == http.StatusForbidden {
			t.Errorf("%s %s %s as administrator: %d %s", tt.method, tt.path, tt.body, w.Code, w.Body)
		}
	}
}

// TestCreateKeyRejectsInvalidRole checks that an empty or misspelled role does not create an admin key.
func TestCreateKeyRejectsInvalidRole(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	for body, want := range map[string]int{
		`{"name":"a","role":""}`: 400, `{"name":"a","rol":"viewer"}`: 400, `{"name":"a","role":"viewr"}`: 400, `{"name":"a"}`: 201, `{"name":"a","role":"viewer"}`: 201,
	} {
		if w := admin.do("POST", "/v1/keys", body); w.Code != want {
			t.Errorf("%s: %d %s; want %d", body, w.Code, w.Body, want)
		}
	}
}

func TestKeyWithoutRoleCannotAdminister(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	made := decode[struct{ Key, Role string }](t, admin.do("POST", "/v1/keys", `{"name":"job"}`))
	job := &caller{handler: c.Handler(), key: made.Key}
	if w := job.do("POST", "/v1/keys", `{"name":"more","role":"admin"}`); made.Role != "sandboxes" || w.Code != 403 {
		t.Errorf("a key with the role %q creates an admin key: %d %s", made.Role, w.Code, w.Body)
	}
}

// TestLogRecordsDenials checks that the default log level includes denials and the IDs of created resources.
func TestLogRecordsDenials(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	var log bytes.Buffer
	handler := api.New(api.Config{
		Server: c.Server, Auth: c.Keys(), Log: slog.New(slog.NewJSONHandler(&log, nil)), Metrics: prometheus.NewRegistry(),
	})
	for _, tt := range []struct {
		key, method, path, body string
		want                    []string
	}{
		{"e2b_nobody", "GET", "/v1/nodes", "", []string{`"status":401`, `"client":"192.0.2.1:1234"`}},
		{c.KeyAs(t, types.KeyViewer), "POST", "/v1/keys", `{}`, []string{`"status":403`, `"client":"192.0.2.1:1234"`, `"key_id"`}},
		{c.Key(t), "POST", "/v1/sandboxes", `{}`, []string{`"status":201`, `"id":"i`}},
	} {
		log.Reset()
		(&caller{handler: handler, key: tt.key}).do(tt.method, tt.path, tt.body)
		for _, want := range tt.want {
			if !strings.Contains(log.String(), want) {
				t.Errorf("%s %s: %s; want %s", tt.method, tt.path, &log, want)
			}
		}
	}
}
