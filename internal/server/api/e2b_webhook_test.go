package api_test

import (
	"crypto/sha256"
	"encoding/base64"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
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
	for _, want := range []string{`"type":"sandbox.lifecycle.killed"`, `"sandbox_id":"` + id, `"event_data":{"kill_reason":"request","sandbox_metadata":{"job":"7"}}`} {
		if !strings.Contains(string(d.body), want) {
			t.Errorf("no %s in %s", want, d.body)
		}
	}
	admin.ok(t, "DELETE", "/events/webhooks/"+hook.ID, "")
	admin.expect(t, http.StatusNotFound, "GET", "/events/webhooks/"+hook.ID, "")
}
