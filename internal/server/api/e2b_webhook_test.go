package api_test

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

func TestWebhookInE2BFormat(t *testing.T) {
	type delivery struct {
		header http.Header
		body   []byte
	}
	received := make(chan delivery, 8)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		received <- delivery{r.Header, body}
	}))
	defer receiver.Close()
	c, admin := newCaller(t)
	var running sync.WaitGroup
	running.Go(func() { c.Webhooks.Run(t.Context()) })
	t.Cleanup(running.Wait)
	own := decode[client.Webhook](t, admin.ok(t, "POST", "/v1/webhooks", `{"url":"`+receiver.URL+`","events":["failed"]}`))
	admin.expect(t, http.StatusNotFound, "PATCH", "/events/webhooks/"+own.ID, `{"name":"a"}`)
	hook := decode[struct{ ID string }](t, admin.ok(t, "POST", "/events/webhooks",
		`{"name":"ends","url":"`+receiver.URL+`","events":["sandbox.lifecycle.killed"],"signatureSecret":"first"}`))
	admin.ok(t, "PATCH", "/events/webhooks/"+hook.ID, `{"signatureSecret":"second"}`)
	if list := admin.ok(t, "GET", "/events/webhooks", "").Body.String(); strings.Contains(list, own.ID) || strings.Contains(list, "second") ||
		!strings.Contains(list, `"enabled":true,"events":["sandbox.lifecycle.killed"]`) {
		t.Errorf("list: %s", list)
	}

	id := admin.create(t, `{"templateID":"base","metadata":{"job":"7"}}`)
	admin.ok(t, "DELETE", "/sandboxes/"+id, "")
	if err := c.Report(t, c.Node, false); err != nil {
		t.Fatal(err)
	}
	d := <-received
	sum := sha256.Sum256([]byte("second" + string(d.body)))
	if d.header.Get("e2b-signature")+"=" != base64.StdEncoding.EncodeToString(sum[:]) || d.header.Get("e2b-webhook-id") != hook.ID {
		t.Errorf("headers: %v", d.header)
	}
	for _, want := range []string{`"type":"sandbox.lifecycle.killed"`, `"sandbox_id":"` + id, `"event_data":{"execution":{`, `},"kill_reason":"request","sandbox_metadata":{"job":"7"}}`} {
		if !strings.Contains(string(d.body), want) {
			t.Errorf("no %s in %s", want, d.body)
		}
	}
	admin.ok(t, "DELETE", "/events/webhooks/"+hook.ID, "")
	admin.expect(t, http.StatusNotFound, "GET", "/events/webhooks/"+hook.ID, "")
}

func TestWebhookAttemptsInE2BFormat(t *testing.T) {
	var requests atomic.Int32
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 1 {
			http.Error(w, "busy", http.StatusServiceUnavailable)
		}
	}))
	defer receiver.Close()
	c, admin := newCaller(t)
	hook := decode[struct{ ID string }](t, admin.ok(t, "POST", "/events/webhooks", `{"name":"a","url":"`+receiver.URL+`","events":[],"signatureSecret":"s"}`)).ID
	id := admin.create(t, `{"templateID":"base"}`)
	admin.ok(t, "POST", "/v1/sandboxes/"+id+"/pause", "")
	admin.ok(t, "DELETE", "/sandboxes/"+id, "")
	if err := c.Report(t, c.Node, false); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"paused", "paused", "killed"} {
		events, err := c.Cluster.Events(t.Context(), cluster.EventQuery{Type: kind})
		if err != nil {
			t.Fatal(err)
		}
		admin.ok(t, "POST", fmt.Sprintf("/v1/webhooks/%s/deliveries/event%d", hook, events[0].ID), "")
	}
	get := func(path string) *httptest.ResponseRecorder {
		return admin.ok(t, "GET", "/events/webhooks/"+hook+path, "")
	}
	type page struct {
		Data []struct {
			EventType string
			Attempts  []struct{ Status string }
		}
		NextCursor string
	}
	const paused, killed = "{sandbox.lifecycle.paused [{success} {failed}]}", "{sandbox.lifecycle.killed [{success}]}"
	past := time.Now().Add(-2 * time.Hour).UTC().Format(time.RFC3339)
	for query, want := range map[string]string{
		"": killed + " " + paused, "eventType=sandbox.lifecycle.killed": killed, "end=" + past: "",
		"deliveryStatus=failed": "{sandbox.lifecycle.paused [{failed}]}",
		"orderAsc=True":         "{sandbox.lifecycle.paused [{failed} {success}]} " + killed,
		"limit=1&cursor=" + decode[page](t, get("/deliveries?limit=1")).NextCursor: paused,
	} {
		if got := fmt.Sprint(decode[page](t, get("/deliveries?"+query))); got != "{["+want+"] }" {
			t.Errorf("%s: %s, want %s", query, got, want)
		}
	}
	for _, want := range []string{`"errorClass":"http_error"`, `"responseBody":"busy"`, `"responseHttpStatusCode":503`, `\"sandbox_id\":\"` + id, `\"E2b-Signature\":\"[REDACTED]`} {
		if got := get("/deliveries").Body.String(); !strings.Contains(got, want) {
			t.Errorf("no %s in %s", want, got)
		}
	}
	type stats struct{ Total, Failed int }
	for query, want := range map[string]stats{"": {3, 1}, "end=" + past: {}} {
		if got := decode[stats](t, get("/stats?"+query)); got != want {
			t.Errorf("stats?%s: %+v, want %+v", query, got, want)
		}
	}
	for _, path := range []string{"/stats?start=2001-01-01T00:00:00Z", "/deliveries?deliveryStatus=ok", "/deliveries?cursor=x"} {
		admin.expect(t, http.StatusBadRequest, "GET", "/events/webhooks/"+hook+path, "")
	}
}

func TestEventsReportEachExecutionOnce(t *testing.T) {
	c, admin := newCaller(t)
	id := admin.create(t, `{"templateID":"base"}`)
	for _, action := range []string{"pause", "resume", "pause"} {
		admin.ok(t, "POST", "/v1/sandboxes/"+id+"/"+action, "")
	}
	admin.ok(t, "DELETE", "/sandboxes/"+id, "")
	if err := c.Report(t, c.Node, false); err != nil {
		t.Fatal(err)
	}
	events := decode[[]struct {
		EventLabel, Timestamp string
		EventData             struct{ Execution map[string]any }
	}](t, admin.ok(t, "GET", "/events/sandboxes/"+id+"?orderAsc=true", ""))
	if len(events) != 4 {
		t.Fatalf("events: %+v", events)
	}
	for i, e := range events {
		x := e.EventData.Execution
		if (x != nil) != (e.EventLabel == "pause") || x != nil && (i > 0 && x["started_at"] != events[i-1].Timestamp || x["vcpu_count"] == 0.0 || x["memory_mb"] == 0.0) {
			t.Errorf("event %d: %+v", i, e)
		}
	}
}
