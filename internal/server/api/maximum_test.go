package api_test

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api"
)

// numberExamples add to examples, so that a request is valid with any one of its numbers at the maximum.
var numberExamples = map[string]string{
	"POST /v1/workshops":          `{"template":"","image":"disk"}`,
	"POST /v1/workshops/capacity": `{"template":"","image":"disk"}`,
	"POST /v1/tokens":             `{"role":"node","ttl_seconds":60}`,
	"POST /v1/users":              `{"name":"bob"}`,
	"PUT /v1/scheduler":           `{"sample":256}`,
	"POST /v1/storage-classes":    `{"name":"cold","driver":"bucket"}`,
}

// prober sends requests as a cluster administrator, who may call every route.
type prober struct{ *tenant }

// adapt changes a tenant's request so that it reaches the checks of its numbers.
func adapt(r *http.Request) {
	r.URL.Path = strings.NewReplacer("/projects/one", "/projects/default", "/builtin-templates/one", "/builtin-templates/desktop").Replace(r.URL.Path)
	r.URL.RawQuery += "&metric=concurrent_sandboxes"
	r.Header.Set("Upgrade", "websocket")
}

func withProber(t *testing.T, receiver, pattern string, test func(*testing.T, prober)) {
	t.Helper()
	if strings.Contains(pattern, "/v1/tokens") { // these need a real store, which cannot run in a bubble
		c, _, _ := joinable(t)
		test(t, prober{&tenant{caller: &caller{handler: c.Handler(), key: c.Key(t)}}})
		return
	}
	synctest.Test(t, func(t *testing.T) {
		c := newSecurityCluster(t, receiver, func(cfg *server.Config) { cfg.Limits.MaxTimeout = math.MaxInt64 })
		x := c.newTenant(t, "")
		x.ids["nodes"], x.ids["members"] = string(c.Node.ID), string(c.Node.ID)
		x.ok(t, "POST", "/v1/users", `{"name":"one"}`)
		switch {
		case strings.Contains(pattern, "/audit"):
			x.handler = audited(t, c.Cluster)
		case strings.Contains(pattern, "/events/webhooks"):
			x.ids["webhooks"] = decode[struct{ ID string }](t, x.send(t, "POST /events/webhooks")).ID
		case strings.Contains(pattern, "/own/"):
			x = x.as(signedIn(t, c.Cluster, "ada", "admin", ""))
		}
		test(t, prober{x})
	})
}

// with sends a valid request in which one input has the given value.
func (p prober) with(t *testing.T, pattern string, path []string, value any) *httptest.ResponseRecorder {
	t.Helper()
	return p.send(t, pattern, adapt, func(r *http.Request) {
		if path[0] == "?" {
			r.URL.RawQuery += fmt.Sprintf("&%s=%v", path[1], value)
			return
		}
		body := map[string]any{}
		_ = json.NewDecoder(r.Body).Decode(&body) // either example may be empty
		_ = json.Unmarshal([]byte(numberExamples[pattern]), &body)
		text, err := json.Marshal(setAt(body, path, value))
		if err != nil {
			t.Fatal(err)
		}
		withBody(strings.NewReader(string(text)))(r)
	})
}

func setAt(in any, path []string, value any) any {
	if len(path) == 0 {
		return value
	}
	if path[0] == "[]" {
		return []any{setAt(nil, path[1:], value)}
	}
	fields, ok := in.(map[string]any)
	if !ok {
		fields = map[string]any{}
	}
	fields[path[0]] = setAt(fields[path[0]], path[1:], value)
	return fields
}

var digits = regexp.MustCompile(`[0-9.]+`)

// checkLimit expects status 400 for each invalid value. The largest valid one may fail too, but not for the reason of the first of these.
func (p prober) checkLimit(t *testing.T, pattern string, path []string, largest any, invalid ...any) {
	t.Helper()
	var reasons []string
	for _, value := range invalid {
		w := p.with(t, pattern, path, value)
		if reasons = append(reasons, digits.ReplaceAllString(w.Body.String(), "")); w.Code != http.StatusBadRequest {
			t.Fatalf("%v: status %d, want 400: %.200s", value, w.Code, w.Body)
		}
	}
	w := p.with(t, pattern, path, largest)
	if w.Code == http.StatusInternalServerError || digits.ReplaceAllString(w.Body.String(), "") == reasons[0] {
		t.Errorf("the maximum %v: %s", largest, w.Body)
	}
}

// beyond returns numbers outside a range. Some become small again if they are truncated, or multiplied by a unit.
func beyond(maximum int64) []any {
	all := []any{uint64(maximum) + 1, int64(math.MinInt64), uint64(math.MaxUint64), json.Number("1e308")}
	for _, n := range []int64{1<<16 + 2, 1<<32 + 2, 1<<34 + 2, 1<<44 + 512, 1<<55 + 60, 1<<61 + 2, math.MaxInt64} {
		if n > maximum {
			all = append(all, n, -n+4)
		}
	}
	return all
}

func TestEveryNumberHasAMaximum(t *testing.T) {
	receiver := newReceiver(t)
	for _, route := range api.DescribedInputs(t) {
		for _, n := range route.Numbers {
			t.Run(route.Pattern+" "+n.String(), func(t *testing.T) {
				if n.Max == 0 {
					t.Fatal("it has no maximum: state one in the route's declaration or in testdata/schemas.yaml")
				}
				withProber(t, receiver, route.Pattern, func(t *testing.T, p prober) {
					t.Helper()
					p.checkLimit(t, route.Pattern, n.Path, n.Max, beyond(n.Max)...)
				})
			})
		}
	}
}

// TestEveryNumberIsDescribed finds the bodies and the numeric parameters that a handler reads and its route does not declare.
func TestEveryNumberIsDescribed(t *testing.T) {
	names := map[string]bool{}
	files, _ := filepath.Glob("*/*.go")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`httpio\.(?:Int|UnixTime)\([^,]+, "(\w+)"`).FindAllSubmatch(text, -1) {
			names[string(m[1])] = true
		}
	}
	if !names["limit"] {
		t.Fatalf("the handlers read only %v", names)
	}
	receiver := newReceiver(t)
	for _, route := range api.DescribedInputs(t) {
		withProber(t, receiver, route.Pattern, func(t *testing.T, p prober) {
			t.Helper()
			w := p.send(t, route.Pattern, withBody(strings.NewReader("[]")), adapt, func(r *http.Request) {
				for name := range names {
					if !slices.ContainsFunc(route.Numbers, func(n api.Number) bool { return n.String() == name }) {
						r.URL.RawQuery += "&" + name + "=2000-01-01T00:00:00Z" // some routes have a time of that name
					}
				}
			})
			if text := w.Body.String(); w.Code == http.StatusBadRequest && (strings.Contains(text, "whole number") || !route.HasBody && strings.Contains(text, "JSON object")) {
				t.Errorf("%s has an undeclared input: %s", route.Pattern, text)
			}
		})
	}
}

func TestNumbersInStringsHaveAMaximum(t *testing.T) {
	const (
		creates  = "POST /v1/sandboxes,POST /v2/sandboxes"
		project  = "PATCH /v1/projects/{name}"
		template = "PATCH /v1/templates/{id}"
		day      = 24 * 3600
	)
	receiver := newReceiver(t)
	for _, tt := range []struct {
		routes, path, format string
		maximum              int64
	}{
		{creates, "metadata cloister.dev/size", "cpu=%v", 1_000_000},
		{creates, "metadata cloister.dev/size", "memory=%vm", 1 << 30},
		{creates, "metadata cloister.dev/size", "disk=%v", 1 << 50},
		{creates, "metadata cloister.dev/create-wait", "%v", 3600},
		{creates, "metadata cloister.dev/checkpoint-every", "%vs", 30 * day},
		{creates + ",POST /v1/vms", "metadata cloister.dev/node-affinity", "a=b*%v", 100},
		{project, "create_wait", "%vs", 3600},
		{project + "," + template, "checkpoint_every", "%vh", 720},
		{project, "retain_paused", "%vd", 3650},
		{project, "retain_snapshots", "%vs", 3650 * day},
		{project, "retain_templates", "%vd", 3650},
		{template, "placement", "%v", 10_000},
		{template, "node_affinity", "a=b*%v", 100},
		{"POST /v1/storage-classes", "parameters every", "%vs", day},
		{"POST /v1/storage-classes", "parameters copies", "%v", 1000},
	} {
		var invalid []any
		for _, n := range append(beyond(tt.maximum), "NaN", "Inf") {
			invalid = append(invalid, fmt.Sprintf(tt.format, n))
		}
		for pattern := range strings.SplitSeq(tt.routes, ",") {
			t.Run(pattern+" "+tt.path, func(t *testing.T) {
				withProber(t, receiver, pattern, func(t *testing.T, p prober) {
					t.Helper()
					p.checkLimit(t, pattern, strings.Fields(tt.path), fmt.Sprintf(tt.format, tt.maximum), invalid...)
				})
			})
		}
	}
}

// Times before 1678 and after 2262 do not fit into 64 bits of nanoseconds.
func TestDistantTimesKeepTheirOrder(t *testing.T) {
	withProber(t, newReceiver(t), "", func(t *testing.T, p prober) {
		t.Helper()
		for year := 1000; year < 10000; year += 150 {
			for _, list := range []string{"/v2/sandboxes?order=asc&startedAfter=", "/v2/sandboxes?startedAfter=", "/v1/events?since="} {
				w := p.ok(t, "GET", list+strconv.Itoa(year)+"-01-01T00:00:00Z", "")
				if listed := strings.Contains(w.Body.String(), p.ids["sandboxes"]); listed != (year < time.Now().Year()) {
					t.Fatalf("%s%d: the sandbox is listed: %t", list, year, listed)
				}
			}
		}
	})
}
