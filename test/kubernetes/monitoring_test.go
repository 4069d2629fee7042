package kubernetes_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const (
	alertsFile    = chartDir + "/monitoring/alerts.yaml"
	dashboardFile = chartDir + "/monitoring/dashboard.json"
)

func read(file string) string { return string(must(os.ReadFile(file))) }

func TestAlerts(t *testing.T) {
	const cases = "testdata/alerts_test.yaml"
	run(t, tool(t, "promtool"), "test", "rules", cases)
	for _, alert := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(read(alertsFile), -1) {
		if !strings.Contains(read(cases), `"`+alert[1]+`"`) {
			t.Errorf("%s has no test", alert[1])
		}
	}
}

// The reference is generated from the source.
func TestMetricsExist(t *testing.T) {
	reference := read("../../docs/reference/events-metrics.md")
	for _, metric := range regexp.MustCompile(`cloister_\w+`).FindAllString(read(alertsFile)+read(dashboardFile), -1) {
		if !strings.Contains(reference, "| `"+metric+"` |") && !strings.Contains(reference, "| `"+strings.TrimSuffix(metric, "_bucket")+"` | histogram") {
			t.Errorf("no daemon exports %s", metric)
		}
	}
}

func TestDashboardQueriesAreValid(t *testing.T) {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if err := json.Unmarshal([]byte(strings.ReplaceAll(read(dashboardFile), "$__rate_interval", "1m")), &dashboard); err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("%d panels, %v", len(dashboard.Panels), err)
	}
	var rules []any
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			rules = append(rules, map[string]string{"record": "r" + strings.Repeat("x", len(rules)), "expr": target.Expr})
		}
	}
	file := filepath.Join(t.TempDir(), "rules.json")
	if err := os.WriteFile(file, must(json.Marshal(map[string]any{"groups": []any{map[string]any{"name": "a", "rules": rules}}})), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, tool(t, "promtool"), "check", "rules", file)
}
