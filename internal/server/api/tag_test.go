package api_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestTagAssignments(t *testing.T) {
	c, who := newCaller(t)
	first := servertest.MustBuild(t, c, "app", "sha256:1")
	who.ok(t, "POST", "/templates/tags", `{"target":"app","tags":["v1","v2"]}`)
	second := servertest.MustBuild(t, c, "app", "sha256:2")
	type page struct {
		Data []struct{ BuildID string }
		Tags []struct {
			Tag     string
			HasMore bool
		}
		NextCursor string
	}
	for query, want := range map[string]string{
		"Default/assignments?limit=1&cursor=":                    "{" + second.ID + "}|{" + first.ID + "}|",
		"none/assignments?cursor=":                               "|",
		"groups?tagsLimit=2&assignmentLimit=1&tagsCursor=":       "{default true} {v1 false}|{v2 false}|",
		"groups?tagsLimit=2&sort=latest_asc&tagsCursor=":         "{v1 false} {v2 false}|{default false}|",
		"groups?tagsLimit=1&sort=name_desc&search=v&tagsCursor=": "{v2 false}|{v1 false}|",
	} {
		var got strings.Builder
		for p, more := (page{}), true; more; more = p.NextCursor != "" {
			p = decode[page](t, who.ok(t, "GET", "/templates/app/tags/"+query+url.QueryEscape(p.NextCursor), ""))
			got.WriteString(strings.Trim(fmt.Sprint(p.Data, p.Tags), "[] ") + "|")
		}
		if got.String() != want {
			t.Errorf("%s: %s, want %s", query, &got, want)
		}
	}
	for query, want := range map[string]string{"count": `"total":3`, "exists?tag=V1": `true,"normalizedTag":"v1"`, "exists?tag=v3": "false"} {
		if got := who.ok(t, "GET", "/templates/app/tags/"+query, "").Body.String(); !strings.Contains(got, want) {
			t.Errorf("%s: %s", query, got)
		}
	}
	for _, query := range []string{"exists", "groups?sort=size", "groups?tagsCursor=x", "v1/assignments?limit=0"} {
		who.expect(t, http.StatusBadRequest, "GET", "/templates/app/tags/"+query, "")
	}
	who.with(c.KeyIn(t, "other", types.KeyAdmin)).expect(t, http.StatusNotFound, "GET", "/templates/base/tags/count", "")
	if all := decode[[]struct{ Names []string }](t, who.ok(t, "GET", "/default-templates", "")); fmt.Sprint(all) != "[{[base]}]" {
		t.Errorf("default templates: %v", all)
	}
}
