package daemoncmd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestFailedStartReportsErrorFirst checks that the error comes first, and that logs of earlier starts are omitted.
func TestFailedStartReportsErrorFirst(t *testing.T) {
	const earlier = "level=INFO msg=earlier\ncloister: an earlier reason\n"
	var many strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&many, "line %d\n", i)
	}
	for _, tt := range []struct{ name, log, want string }{
		{"reason alone", "cloister: port 3000 is taken\n", "port 3000 is taken"},
		{"two-line reason", "cloister: no room:\nfree some\n", "no room:\nfree some"},
		{"reason after log lines", "level=INFO msg=a\ncloister: port 3000 is taken\n", "port 3000 is taken\nthe last lines before that in LOG:\nlevel=INFO msg=a"},
		{"killed", "level=INFO msg=a\n", "the daemon exited before it was ready (killed)\nthe last lines before that in LOG:\nlevel=INFO msg=a"},
		{"nothing", "", "the daemon exited before it was ready (killed)"},
		{"many lines", many.String() + "cloister: why\n", "why\nthe last lines before that in LOG:\n" + lastLines(many.String(), 10)},
	} {
		t.Run(tt.name, func(t *testing.T) {
			log := filepath.Join(t.TempDir(), "log")
			if err := os.WriteFile(log, []byte(earlier+tt.log), 0o600); err != nil {
				t.Fatal(err)
			}
			got := strings.ReplaceAll(startFailure(errors.New("killed"), log, int64(len(earlier))).Error(), log, "LOG")
			if got != tt.want {
				t.Errorf("%q, want %q", got, tt.want)
			}
		})
	}
	if got := startFailure(errors.New("killed"), filepath.Join(t.TempDir(), "nope"), 0).Error(); !strings.Contains(got, "no such file") {
		t.Error(got)
	}
}

func TestStartFailureNamesThePanic(t *testing.T) {
	log := "opening the store\npanic: out of range\n\n" + strings.Repeat("goroutine 7 [select]:\n", 50)
	got := explainFailure(errors.New("aborted"), log, "the journal").Error()
	if !strings.Contains(got, "panic: out of range") || !strings.HasSuffix(got, "opening the store") {
		t.Errorf("got %q, want the panic and the log before it", got)
	}
}
