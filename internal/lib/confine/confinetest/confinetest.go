// Package confinetest compares running processes with the table of processes in the security model.
package confinetest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/lib/sourcetest"
)

// Check fails unless a process comes to match its row. A namespace is the process's own if it differs from the test's.
func Check(t *testing.T, name string, pid int) {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(sourcetest.Root(t), "docs", "explanation", "security.md")) //nolint:gosec // the manual
	row := regexp.MustCompile("(?m)^\\| `" + regexp.QuoteMeta(name) + "` \\|[^|]*\\| (.*) \\|$").FindSubmatch(page)
	if row == nil {
		t.Fatalf("the security model has no row for %s: %v", name, err)
	}
	got, want := "", string(row[1])
	for range 1000 { // a process confines itself after its start
		if got = describe(fmt.Sprintf("/proc/%d/", pid)); got == want {
			return
		}
		retry.Wait(t.Context(), 20*time.Millisecond)
	}
	t.Errorf("%s has\n\t%s\nbut the security model states\n\t%s", name, got, want)
}

// describe returns the cells for the user, the namespaces, the files and the filter.
func describe(proc string) string {
	status, _ := os.ReadFile(proc + "status") //nolint:gosec // a path in /proc
	ids := regexp.MustCompile(`\nUid:(.*)\nGid:(.*)`).FindStringSubmatch(string(status))
	if ids == nil {
		return "exited"
	}
	var own []string
	for _, kind := range []string{"ipc", "mnt", "net", "pid", "user", "uts"} {
		its, _ := os.Readlink(proc + "ns/" + kind)
		if ours, _ := os.Readlink("/proc/thread-self/ns/" + kind); its != ours {
			own = append(own, kind)
		}
	}
	filter := "No"
	if strings.Contains(string(status), "\nSeccomp:\t2\n") && strings.Contains(string(status), "\nNoNewPrivs:\t1\n") {
		filter = "Yes"
	}
	user := strings.Join(slices.Compact(strings.Fields(ids[1]+ids[2])), " ")
	return strings.Join([]string{user, cmp.Or(strings.Join(own, ", "), "None"), hostFiles(proc + "root"), filter}, " | ")
}

func hostFiles(root string) string {
	if _, err := os.Stat(root + "/etc/passwd"); err == nil {
		return "All"
	}
	if _, err := os.Stat(root + "/usr"); err == nil {
		return "`/usr`"
	}
	return "None"
}
