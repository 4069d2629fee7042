package iam

import (
	"bytes"
	"encoding/csv"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
)

// TestAuditCSV covers cells that look like spreadsheet formulas or contain line breaks.
func TestAuditCSV(t *testing.T) {
	var out bytes.Buffer
	texts := []string{"=1+1", "+1", "-1", "@SUM(A1)", "\t=1", "a\n=1", "＝1", `a","=1`, "plain"}
	var all []client.AuditRecord
	for _, text := range texts {
		all = append(all, client.AuditRecord{Line: 1, Time: time.Unix(0, 0), KeyName: text, On: text})
	}
	if err := auditCSV(&out, all, true); err != nil {
		t.Fatal(err)
	}
	rows, err := csv.NewReader(&out).ReadAll()
	if err != nil || len(rows) != len(texts)+1 {
		t.Fatalf("%d rows, %v", len(rows), err)
	}
	for _, row := range rows {
		for _, cell := range row {
			if strings.ContainsAny(cell, "\n\t") || cell != "" && strings.ContainsAny(cell[:1], "=+-@") || strings.HasPrefix(cell, "＝") {
				t.Errorf("%q", cell)
			}
		}
	}
}

func TestUsageCSV(t *testing.T) {
	var out strings.Builder
	day := time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC).Format(time.DateOnly)
	err := usageCSV(&out, []client.Usage{{Day: day, Project: "=course", SandboxHours: 1.5, CPUHours: 3, UsedCPUHours: 0.25, GPUHours: 0.5, Created: 2}})
	if want := "2026-03-02,1.5000,3.0000,0.0000,0.0000,2,0,'=course,0.2500,0.5000\n"; err != nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("%v\n%s\nwant %s", err, out.String(), want)
	}
}
