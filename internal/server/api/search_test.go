package api_test

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
)

// TestSearchSandboxes finds sandboxes by words and by node, and counts them on all pages.
// Short words include the "=" of their metadata, because a random ID can contain the bare word.
func TestSearchSandboxes(t *testing.T) {
	seedtest.IDs(t)
	cluster, c := newCaller(t)
	ann := c.create(t, `{"templateID":"base","metadata":{"user":"Ann Ä","task":"count"}}`)
	bob := c.create(t, `{"templateID":"base","metadata":{"user":"Bob","task":"count"}}`)
	for query, want := range map[string][]string{
		"": {bob, ann}, "search=COUNT": {bob, ann}, "search=%3Dann+base": {ann}, "search=TASK%3D": {bob, ann}, "search=%C3%A4": {ann}, "search=" + bob[:14]: {bob}, "search=%3Dann+%3Dbob": {}, "search=%25": {}, "search=%20": {bob, ann},
		"node=aaaaaa": {bob, ann}, "node=Node-aaaaaa&search=%3Dbob": {bob}, "node=elsewhere": {}, "state=paused": {}, "state=paused,running&search=task": {bob, ann}, "search=count&limit=1": {bob},
	} {
		w := c.do("GET", "/v1/sandboxes?"+query, "")
		ids := []string{}
		for _, b := range decode[[]client.Sandbox](t, w) {
			ids = append(ids, b.ID)
		}
		total := len(want)
		if strings.Contains(query, "limit=1") {
			total = 2
		}
		if got := w.Header().Get(client.TotalHeader); !slices.Equal(ids, want) || got != strconv.Itoa(total) {
			t.Errorf("%q: got %v, total %s; want %v", query, ids, got, want)
		}
	}
	if w := c.do("GET", "/v1/sandboxes?search="+strings.Repeat("a", 201), ""); w.Code != http.StatusBadRequest {
		t.Errorf("a long search: %d %s", w.Code, w.Body)
	}
	// A caller who may not see nodes must not learn their names through the filter.
	other := &caller{handler: c.handler, key: cluster.KeyIn(t, "other", types.KeyAdmin)}
	id := other.create(t, `{"templateID":"base"}`)
	if w := other.do("GET", "/v1/sandboxes?node=node-aaaaaa", ""); strings.Contains(w.Body.String(), id) {
		t.Errorf("the filter matches a hidden node name: %s", w.Body)
	}
}
