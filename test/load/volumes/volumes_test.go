package volumes

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/test/harness"
)

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// start returns a host with the volume "one" and the shared volume "many".
func start(b *testing.B, tree string) (*harness.Machine, *clientconn.Conn) {
	b.Helper()
	m := harness.NewLab(b).Machine("node")
	m.Start("up", "--base-sources", "dir:"+tree, "--sandbox-memory", "4GiB", "--pool-min", "2", "--pool-max", "2", "--log-level", "info")
	conn := clientconn.NewLocal(filepath.Join(m.DataDir(), "cloister.sock"), "")
	b.Cleanup(conn.Close)
	for _, v := range []client.CreateVolumeRequest{{Name: "one"}, {Name: "many", Shared: true}} {
		_, err := conn.API.CreateVolume(b.Context(), v)
		must(b, err)
	}
	return m, conn
}

// times are samples in seconds, by name.
type times map[string][]float64

func (t times) take(name string, do func()) {
	began := time.Now()
	do()
	t[name] = append(t[name], time.Since(began).Seconds())
}

func (t times) median(name string) float64 {
	slices.Sort(t[name])
	return t[name][len(t[name])/2]
}

// BenchmarkWork runs the same workloads on each kind of storage in turn, and compares the medians.
func BenchmarkWork(b *testing.B) {
	tree := harness.TinyTree(b, "git", "node", "tar", "dd")
	if out, err := exec.Command("testdata/tools", tree).CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, out)
	}
	m, conn := start(b, tree)
	s, err := conn.API.CreateSandbox(b.Context(), client.CreateSandboxRequest{
		TimeoutSeconds: 3600, Volumes: []client.VolumeMount{{Volume: "one", Path: "/one"}, {Volume: "many", Path: "/many"}},
	})
	must(b, err)
	g, err := conn.Guest(b.Context(), s.ID, "root")
	must(b, err)
	run := func(b *testing.B, dir, script string) {
		b.Helper()
		if script = "cd " + dir + "; " + script; dir == m.Dir {
			must(b, exec.Command("sh", "-ec", script).Run())
			return
		}
		must(b, g.Command(b.Context(), "/bin/sh", "-ec", script))
	}
	for _, work := range [][2]string{
		{"git-clone", "git clone -q file:///opt/repository ."},
		{"npm-install", "node /opt/package/bin/npm-cli.js install --offline --no-audit --no-update-notifier --ignore-scripts --prefix . /opt/package.tar"},
		{"npm-tree", "tar -xf /opt/package.tar --no-same-owner"},
	} {
		b.Run(work[0], func(b *testing.B) {
			took := times{}
			for round := 0; b.Loop(); round++ {
				for _, dir := range []string{"/root", "/one", "/many"} {
					took.take(dir, func() { run(b, dir, fmt.Sprintf("mkdir %[1]s%[2]d; cd %[1]s%[2]d; %[3]s", work[0], round, work[1])) })
				}
			}
			b.ReportMetric(took.median("/root"), "disk-s")
			b.ReportMetric(took.median("/one")/took.median("/root"), "one-writer/disk")
			b.ReportMetric(took.median("/many")/took.median("/root"), "many-writers/disk")
		})
	}
	b.Run("1GiB", func(b *testing.B) {
		write, read := times{}, times{}
		for b.Loop() {
			for _, dir := range []string{m.Dir, "/one", "/many"} {
				write.take(dir, func() { run(b, dir, "dd if=/dev/zero of=large bs=1M count=1024 conv=fsync") })
				read.take(dir, func() { run(b, dir, "dd if=large of=/dev/null bs=1M") })
				run(b, dir, "rm large")
			}
		}
		for name, took := range map[string]times{"write": write, "read": read} {
			b.ReportMetric(1024/took.median(m.Dir), name+"-host-MiB/s")
			b.ReportMetric(took.median(m.Dir)/took.median("/one"), name+"-one-writer/host")
			b.ReportMetric(took.median(m.Dir)/took.median("/many"), name+"-many-writers/host")
		}
	})
}

// BenchmarkWarmCreate measures warm creates, alternating between sandboxes with and without a volume.
func BenchmarkWarmCreate(b *testing.B) {
	const refill = 700 * time.Millisecond
	_, conn := start(b, harness.TinyTree(b))
	took := times{}
	create := func(name string, volumes ...client.VolumeMount) {
		<-time.After(refill)
		var s client.Sandbox
		var err error
		took.take(name, func() { s, err = conn.API.CreateSandbox(b.Context(), client.CreateSandboxRequest{Volumes: volumes}) })
		must(b, err)
		must(b, conn.API.KillSandbox(b.Context(), s.ID))
	}
	for b.Loop() {
		create("without")
		create("with", client.VolumeMount{Volume: "one", Path: "/data"})
	}
	b.ReportMetric(1000*took.median("without"), "without-ms")
	b.ReportMetric(1000*took.median("with"), "with-ms")
}
