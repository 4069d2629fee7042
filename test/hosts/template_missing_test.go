package hosts_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestServerWorksWithoutItsDefaultTemplate starts a server whose default template cannot be built. Everything else must work.
func TestServerWorksWithoutItsDefaultTemplate(t *testing.T) {
	d := harness.Start(t, "--base-sources", "dir:"+t.TempDir()+"/missing")
	if out, code := d.CLI(t.Context(), "sandbox", "create"); code == 0 {
		t.Errorf("created a sandbox from a missing template: %s", out)
	}
	if !strings.Contains(d.Log(), "default template is missing; retrying") {
		t.Error("the log does not say that the template is missing")
	}
	tree := harness.TinyTree(t)
	for _, name := range []string{"tools", "base"} {
		if out, code := d.CLI(t.Context(), "template", "create", name, "--from", "dir:"+tree); code != 0 {
			t.Fatalf("create template %s: exit code %d: %s", name, code, out)
		}
		if out, code := d.CLI(t.Context(), "sandbox", "create", "--template", name); code != 0 {
			t.Errorf("create a sandbox from %s: exit code %d: %s", name, code, out)
		}
	}
}

// TestUpFailsWithoutAnyTemplate also checks that the daemon continues, so that an offline host can import its templates.
func TestUpFailsWithoutAnyTemplate(t *testing.T) {
	d := harness.New(t, "--base-sources", "dir:"+t.TempDir()+"/missing")
	run := func(want int, args ...string) {
		t.Helper()
		if out, code := d.CLI(t.Context(), args...); code != want {
			t.Errorf("%v: exit code %d, want %d: %s", args, code, want, out)
		}
	}
	up := append([]string{"up", "--detach", "--replace"}, d.Flags...)
	run(0, append(up, "--try-sandbox=false")...)
	run(6, up...)
	run(0, "template", "create", "tools", "--from", "dir:"+harness.TinyTree(t))
	run(0, up...)
}

// TestStartReplacesDamagedDefaultTemplate damages an image that the node cannot delete, because a sandbox uses it.
func TestStartReplacesDamagedDefaultTemplate(t *testing.T) {
	tree := harness.TinyTree(t)
	d := harness.Start(t, "--base-sources", "dir:"+tree, "--pool-min", "0", "--pool-max", "0")
	create := func(want bool) {
		t.Helper()
		if out, code := d.CLI(t.Context(), "sandbox", "create"); code == 0 != want {
			t.Fatalf("create: exit code %d: %s", code, out)
		}
	}
	create(true)
	d.Signal(syscall.SIGTERM)
	base, err := filepath.Glob(d.DataDir() + "/node/images/images/*/rootfs.erofs")
	if len(base) != 1 {
		t.Fatalf("images: %q, %v", base, err)
	}
	f, err := os.OpenFile(base[0], os.O_WRONLY, 0)
	_, writeErr := f.WriteAt([]byte("damage"), 1<<20)
	if err := errors.Join(err, writeErr, f.Close(), os.Chtimes(filepath.Dir(base[0]), time.Time{}, time.Unix(1, 0))); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(tree, tree+".gone"); err != nil { // so that this start cannot build it again
		t.Fatal(err)
	}
	flags := d.Flags
	d.Flags = append(slices.Clone(flags), "--try-sandbox=false")
	d.Up()
	harness.Eventually(t, func(context.Context) error {
		if !strings.Contains(d.Log(), "image damaged") {
			return errors.New("the node has not found the damage")
		}
		return nil
	})
	create(false)
	d.Signal(syscall.SIGTERM)
	if err := os.Rename(tree+".gone", tree); err != nil {
		t.Fatal(err)
	}
	d.Flags = flags
	d.Up()
	create(true)
}
