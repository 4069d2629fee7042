package linux_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

func TestFilesArriveWholeOnGVisor(t *testing.T) { testFilesArriveWhole(t, "gvisor") }

func TestFilesArriveWholeInContainers(t *testing.T) {
	testFilesArriveWhole(t, "container", harness.ContainerFlags()...)
}

func TestFilesArriveWholeOnQEMU(t *testing.T) {
	testFilesArriveWhole(t, "qemu", "--kernel-dir", emulator.Package(t, "amd64", "linux-image-cloud-amd64"))
}

// extraction is a random layer, and the result of extracting it with tar.
type extraction struct {
	t          *testing.T
	seed       uint64
	tools, dir string
	image      v1.Image
}

func newExtraction(t *testing.T) *extraction {
	t.Helper()
	harness.NeedRoot(t)
	e := &extraction{t: t, seed: seedtest.Seed(t, "TEST_SEED"), tools: harness.Tree(t, "../../treeprobe"), dir: t.TempDir()}
	const tar = "tar --format=posix --numeric-owner --xattrs --xattrs-include='*'"
	e.onHost(fmt.Sprintf("treeprobe change source/data %d devices; %s -cf layer.tar -C source data; %[2]s -xpf layer.tar --delay-directory-restore", e.seed, tar))
	layer, err := tarball.LayerFromFile(filepath.Join(e.dir, "layer.tar"))
	if err == nil {
		e.image, err = mutate.AppendLayers(registry.Image(t, v1.Config{}, e.tools), layer)
	}
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func (e *extraction) onHost(script string) string {
	e.t.Helper()
	cmd := exec.CommandContext(e.t.Context(), "sh", "-ec", "PATH=$PATH:$0/bin; "+script, e.tools)
	cmd.Dir = e.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		e.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// change changes the host's tree, and returns the command that does the same in a sandbox.
func (e *extraction) change() string {
	e.t.Helper()
	e.seed++
	e.onHost(fmt.Sprint("treeprobe change data ", e.seed))
	return fmt.Sprint("treeprobe change /data ", e.seed)
}

func (e *extraction) compare(when, listing string) {
	e.t.Helper()
	if diff := cmp.Diff(strings.Split(e.onHost("treeprobe list data"), "\n"), strings.Split(listing, "\n")); diff != "" {
		e.t.Fatalf("%s (-host +sandbox):\n%s", when, diff)
	}
}

// testFilesArriveWhole follows a random tree through a pull, build steps, a push and saves. The host makes the same changes to its copy.
func testFilesArriveWhole(t *testing.T, engine string, flags ...string) {
	t.Helper()
	e, r := newExtraction(t), registry.New(t, "")
	s := &sandbox{t: t, daemon: harness.Start(t, append(flags, "--pool-min", "0", "--pool-max", "0", "--standing-guests", "0")...)}
	s.cli("project", "image-mode", "default", "docker")
	s.cli("project", "engine", "default", engine)
	check := func(when string, create ...string) {
		t.Helper()
		if len(create) > 0 {
			lines := strings.Fields(s.cli(append([]string{"sandbox", "create", "--timeout", "1h"}, create...)...))
			s.id = lines[len(lines)-1] // after the progress of a pull
		}
		e.compare(when, s.run("treeprobe list /data"))
	}
	image := r.Push("tree:1", e.image)
	check("after a pull", "--image", image)

	context := t.TempDir()
	if err := os.WriteFile(filepath.Join(context, "Dockerfile"), fmt.Appendf(nil, "FROM %s\nRUN %s\nRUN %s\n", image, e.change(), e.change()), 0o600); err != nil {
		t.Fatal(err)
	}
	s.cli("template", "build", context, "--name", "built")
	check("after a build", "--template", "built")
	s.cli("template", "push", "built", r.Addr+"/tree:2")
	check("after a push", "--image", r.Addr+"/tree:2")

	s.run(e.change())
	check("after changes")
	if engine != "container" {
		s.pauseAndResume()
		check("after a pause")
	}
	s.cli("sandbox", "restart", s.id)
	check("after a restart")
}

// TestFilesArriveWholeAfterAMove builds its image from a directory.
func TestFilesArriveWholeAfterAMove(t *testing.T) {
	e := newExtraction(t)
	e.onHost("cp -a data $0")
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Tree: e.tools})
	cli := func(args ...string) string {
		t.Helper()
		out, code := c.Server.CLI(t.Context(), args...)
		if code != 0 {
			t.Fatalf("%q: exit code %d\n%s", args, code, out)
		}
		return out
	}
	id := strings.TrimSpace(cli("sandbox", "create", "--timeout", "1h"))
	cli("sandbox", "exec", "-u", "root", id, e.change())
	box, err := c.Client().GetSandbox(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}
	cli("node", "drain", box.NodeID)
	e.compare("after a move", cli("sandbox", "exec", "-u", "root", id, "treeprobe list /data"))
}
