package hosts_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestEmptyCheckpointIsSmall limits the guest agent's private memory, which each pause writes and each resume and fork reads.
func TestEmptyCheckpointIsSmall(t *testing.T) {
	t.Parallel()
	d := harness.Start(t, "--pool-min", "0", "--pool-max", "0")
	box, err := d.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Client().PauseSandbox(t.Context(), box.ID, ""); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(d.DataDir(), "node", "snapshots", "pause-*", "state", "pages.img"))
	if err != nil || len(files) != 1 {
		t.Fatalf("got %q, %v; want one file", files, err)
	}
	pages, err := os.Stat(files[0])
	if err != nil {
		t.Fatal(err)
	}
	if t.Logf("%d KiB", pages.Size()>>10); pages.Size() > 3<<20 {
		t.Error("the checkpoint has more than 3 MiB of memory")
	}
}
