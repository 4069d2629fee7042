package kubernetes_test

import (
	"regexp"
	"strings"
	"testing"
)

// readGuide returns a function that finds the shell block of the guide that contains a text. The test fails unless it uses every block.
func readGuide(t *testing.T) func(text string) string {
	t.Helper()
	page := strings.NewReplacer("HOST1", "k1", "HOST2", "k2", "HOST", "k2", "NEW", newTag).Replace(read("../../docs/how-to/kubernetes.md"))
	used := map[string]bool{}
	for _, found := range regexp.MustCompile("(?s)```sh\n(.*?) *```").FindAllStringSubmatch(page, -1) {
		used[found[1]] = strings.Contains(found[1], "make image") // the lab imports images of the binary under test
	}
	t.Cleanup(func() {
		for block, ok := range used {
			if !ok && !t.Failed() {
				t.Errorf("no step runs this block of the guide:\n%s", block)
			}
		}
	})
	return func(text string) string {
		t.Helper()
		var found []string
		for block := range used {
			if strings.Contains(block, text) {
				found, used[block] = append(found, block), true
			}
		}
		if len(found) != 1 {
			t.Fatalf("the guide has %d blocks with %q, want 1", len(found), text)
		}
		return found[0]
	}
}
