package hosts_test

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// dockerLab is a cluster whose sandboxes have Docker, and can reach a registry on the server's host.
type dockerLab struct {
	*harness.Cluster
	tb       testing.TB
	registry string
}

func newDockerLab(tb testing.TB, nodes int, layers ...string) *dockerLab {
	tb.Helper()
	l := &dockerLab{Cluster: harness.NewCluster(tb, harness.Shape{Nodes: nodes, Tree: dockerTree(tb)}), tb: tb}
	r := registry.New(tb, "")
	image := registry.Image(tb, v1.Config{}, append([]string{harness.TinyTree(tb)}, layers...)...)
	config, err := image.ConfigFile()
	if err == nil {
		config.OS, config.Architecture = "linux", runtime.GOARCH // or BuildKit ignores the local image
		image, err = mutate.ConfigFile(image, config)
	}
	if err != nil {
		tb.Fatal(err)
	}
	r.Push("app:1", image)
	r.Serve(l.Server.Listen(tb.Context(), ":18001"))
	l.registry = l.Server.Addr.String() + ":18001"
	mustOutput(tb, l.Server, "project", "set-services", "default", l.registry)
	return l
}

// start returns a sandbox in which Docker runs.
func (l *dockerLab) start(dockerFlags string, flags ...string) string {
	l.tb.Helper()
	id := mustOutput(l.tb, l.Server, append([]string{"sandbox", "create", "--timeout", "1h", "--memory", "1GiB"}, flags...)...)
	asRoot(l.tb, l.Server, id, "setsid dockerd --insecure-registry "+l.registry+" "+dockerFlags+` >/var/dockerd.log 2>&1 &
		until docker version >/dev/null 2>&1; do kill -0 $! || exit; sleep 0.2; done`)
	return id
}

// TestClusterMovesDocker moves a running container, to which its sandbox's outbound rules apply.
func TestClusterMovesDocker(t *testing.T) {
	l := newDockerLab(t, 2)
	id := l.start("", "--no-internet", "--allow-out", l.Server.Addr.String())
	asRoot(t, l.Server, id, "set -e; docker run -d --name app "+l.registry+"/app:1 sleep 1d; docker exec app rm /bin/cat")
	box, err := l.Client().GetSandbox(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}
	mustOutput(t, l.Server, "node", "drain", box.NodeID)
	ask := `docker exec app bash -c '[ ! -e /bin/cat ] && exec 3<>/dev/tcp/` + strings.Replace(l.registry, ":", "/", 1) +
		` && printf "GET /v2/ HTTP/1.0\r\n\r\n" >&3 && read -r _ status _ <&3; echo "[$status]"' 2>/dev/null || echo '[]'`
	wantOutput(t, l.Server, id, ask, "[200]")
	mustOutput(t, l.Server, "sandbox", "set-egress", id, "--no-internet", "--allow-out", "192.0.2.1")
	wantOutput(t, l.Server, id, ask, "[]")
}

// BenchmarkDockerDrivers reports what overlay2 takes for a five-layer image, as a share of what vfs takes.
func BenchmarkDockerDrivers(b *testing.B) {
	l := newDockerLab(b, 1, randomLayer(b, 5000), randomLayer(b, 2000), randomLayer(b, 1000), randomLayer(b, 500))
	image, steps := l.registry+"/app:1", "FROM app\n"+strings.Repeat("RUN echo step >>/log\n", 10)
	for b.Loop() {
		vfs, overlay := l.start("--storage-driver vfs"), l.start("")
		for _, work := range [][2]string{{"pull", "docker pull " + image + " && docker tag " + image + " app"}, {"build", "printf '" + steps + "' | DOCKER_BUILDKIT=1 docker build -"}} {
			disk, cpu := l.cost(overlay, work[1])
			vfsDisk, vfsCPU := l.cost(vfs, work[1])
			b.Logf("%s: %.1f and %.1f MiB, %.1f and %.1f s of CPU time", work[0], disk, vfsDisk, cpu, vfsCPU)
			b.ReportMetric(disk/vfsDisk, work[0]+"-disk")
			b.ReportMetric(cpu/vfsCPU, work[0]+"-cpu")
		}
	}
}

// randomLayer returns a directory whose files have a mean size of 25 KiB, as in a distribution.
func randomLayer(tb testing.TB, files int) string {
	tb.Helper()
	top, random := tb.TempDir(), rand.New(rand.NewPCG(1, uint64(files))) //nolint:gosec // seeded
	for i := range files {
		dir := filepath.Join(top, "usr", strconv.Itoa(files), strconv.Itoa(i/10))
		err := os.MkdirAll(dir, 0o700)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, strconv.Itoa(i)), []byte(strings.Repeat(dir[len(top):]+"\n", int(random.ExpFloat64()*1800))), 0o600)
		}
		if err != nil {
			tb.Fatal(err)
		}
	}
	return top
}

// cost runs a script, and returns the MiB that it adds to the sandbox's disk, and the seconds of CPU time of the sandbox's cgroup.
func (l *dockerLab) cost(id, script string) (disk, cpu float64) {
	l.tb.Helper()
	usedMiB := func() float64 {
		var total, free, size float64
		if _, err := fmt.Sscan(asRoot(l.tb, l.Server, id, "busybox stat -fc '%b %f %S' /"), &total, &free, &size); err != nil {
			l.tb.Fatal(err)
		}
		return (total - free) * size / (1 << 20)
	}
	disk, cpu = usedMiB(), cpuSeconds(l.tb, id)
	asRoot(l.tb, l.Server, id, script+" 2>&1")
	return usedMiB() - disk, cpuSeconds(l.tb, id) - cpu
}

func cpuSeconds(tb testing.TB, id string) float64 {
	tb.Helper()
	for _, counter := range []struct {
		file, pattern string
		unit          float64
	}{{"cpuacct.usage", `(\d+)`, 1e-9}, {"cpu.stat", `usage_usec (\d+)`, 1e-6}} {
		var found [][]byte
		_ = filepath.WalkDir("/sys/fs/cgroup", func(path string, _ fs.DirEntry, _ error) error { // cgroups come and go
			if found == nil && strings.HasSuffix(path, id+"/"+counter.file) {
				text, _ := os.ReadFile(path) //nolint:gosec // a cgroup's counter
				found = regexp.MustCompile(counter.pattern).FindSubmatch(text)
			}
			return nil
		})
		if found != nil {
			ticks, _ := strconv.ParseFloat(string(found[1]), 64) // digits
			return ticks * counter.unit
		}
	}
	tb.Fatalf("sandbox %s has no cgroup", id)
	return 0
}
