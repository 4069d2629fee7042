package linux_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	"github.com/cloister-dev/cloister/test/harness"
)

// layers stacks overlays as a container engine does, on the host and in a sandbox.
type layers struct {
	t          *testing.T
	tools, dir string
	seed       uint64
	count      int
}

// mount returns the command that mounts the newest layer on top of the others, in the directory o.
func (l *layers) mount() string {
	lower := "0"
	for i := 1; i < l.count; i++ {
		lower = fmt.Sprint(i, ":", lower)
	}
	return fmt.Sprintf("mkdir -p 0 %[1]d work%[1]d; treeprobe mount o lowerdir=%s,upperdir=%[1]d,workdir=work%[1]d,index=off,metacopy=off; ", l.count, lower)
}

func (l *layers) onHost(script string) string {
	l.t.Helper()
	cmd := exec.CommandContext(l.t.Context(), "unshare", "--mount", "sh", "-ec", "PATH=$PATH:$0/bin; "+l.mount()+script, l.tools)
	cmd.Dir = l.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		l.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// churn changes the host's newest layer, and returns the command that does the same in a sandbox.
func (l *layers) churn() string {
	l.t.Helper()
	l.seed++
	script := fmt.Sprint("treeprobe churn o ", l.seed)
	l.onHost(script)
	return script
}

// add is churn for a new layer.
func (l *layers) add() string {
	l.t.Helper()
	l.count++
	return l.mount() + l.churn()
}

// TestOverlayMatchesLinux makes the same random changes in an overlay on the host and in one on a sandbox's disk. It compares the two after
// each kind of save.
func TestOverlayMatchesLinux(t *testing.T) {
	harness.NeedRoot(t)
	l := &layers{t: t, tools: harness.Tree(t, "../../treeprobe"), dir: t.TempDir(), seed: seedtest.Seed(t, "TEST_SEED")}
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Tree: l.tools})
	s := &sandbox{t: t, daemon: c.Server}
	const enter = "set -e; mkdir -p /layers; cd /layers; "
	check := func(when string) {
		t.Helper()
		for range 2 {
			want, got := l.onHost("treeprobe list o"), s.run(enter+"treeprobe list o")
			if diff := cmp.Diff(strings.Split(want, "\n"), strings.Split(got, "\n")); diff != "" {
				t.Fatalf("%s (-host +sandbox):\n%s", when, diff)
			}
			s.run(enter + l.churn())
		}
	}
	create := func(template string) {
		s.id = strings.TrimSpace(s.cli("sandbox", "create", "--timeout", "1h", "-t", template))
	}

	context, steps := t.TempDir(), []byte("FROM base\nUSER root\n")
	for range 3 {
		steps = fmt.Appendf(steps, "RUN %s%s; treeprobe unmount o\n", enter, l.add())
	}
	if err := os.WriteFile(filepath.Join(context, "Dockerfile"), steps, 0o600); err != nil {
		t.Fatal(err)
	}
	s.cli("template", "build", context, "--name", "layers", "--from-template", "base")
	create("layers")
	s.run(enter + l.mount())
	check("with all layers in the template")
	s.run(enter + "treeprobe unmount o; " + l.add())
	s.pauseAndResume()
	check("after a pause")
	s.id = strings.TrimSpace(s.cli("sandbox", "fork", s.id, "--timeout", "1h"))
	check("in a fork")
	create(strings.TrimSpace(s.cli("sandbox", "snapshot", s.id)))
	check("in a snapshot")
	create(strings.TrimSpace(s.cli("sandbox", "snapshot", s.id, "--files")))
	s.run(enter + l.add())
	check("in a snapshot of the files")
	box, err := c.Client().GetSandbox(t.Context(), s.id)
	if err != nil {
		t.Fatal(err)
	}
	s.cli("node", "drain", box.NodeID)
	check("after a move")
}

// TestOverlayOnAFullDisk deletes and renames files when their whiteouts do not fit.
func TestOverlayOnAFullDisk(t *testing.T) {
	harness.NeedRoot(t)
	tree := harness.TinyTree(t, "dd", "mount", "mv", "rmdir", "stat")
	s := newSandbox(t, tree, "gvisor", "--sandbox-memory", "64MiB", "--sandbox-disk", "64MiB")
	const script = `exec 2>&1; mkdir -p /l/{low/dir,up,work,o,many}; cd /l
		for i in {1..50}; do echo old >low/$i; done; dd if=/dev/zero of=low/large bs=1M count=20 status=none
		mount -t overlay none -o lowerdir=low,upperdir=up,workdir=work o; cd o
		before=$(stat -c %d:%i 1); for i in {1..40}; do echo new >$i; done; [ $before = $(stat -c %d:%i 1) ] && echo same file
		dd if=/dev/zero of=fill bs=1M status=none; echo x >>large; stat -c %s large; rm fill
		i=0; while : >../many/$((i++)); do :; done 2>/dev/null
		for i in {1..20}; do mv $i moved$i; exec {held}<$((i + 20)); rm $((i + 20)); done
		rm 50; rmdir dir; rm moved*; rm -r ../many; rm 50; rmdir dir; echo *`
	var got []string
	for line := range strings.Lines(s.run(script)) {
		if strings.HasSuffix(line, "No space left on device\n") {
			line = "ENOSPC"
		}
		got = append(got, strings.TrimSpace(line))
	}
	want := []string{"same file", "ENOSPC", "ENOSPC", "20971520", "ENOSPC", "ENOSPC", "41 42 43 44 45 46 47 48 49 large"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
