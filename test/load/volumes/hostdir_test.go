package volumes

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem/filesystemconnect"
	"github.com/cloister-dev/cloister/test/harness"
)

// BenchmarkHostDirectory reads the same file of 1 GiB on the host and in a sandbox of each engine in turn, from the disk and from the page cache.
func BenchmarkHostDirectory(b *testing.B) {
	m := harness.NewLab(b).Machine("node")
	dir := filepath.Join(m.Dir, "offered")
	must(b, os.Mkdir(dir, 0o700))
	must(b, exec.Command("dd", "if=/dev/urandom", "of="+dir+"/large", "bs=1M", "count=1024", "conv=fsync").Run())
	file, err := os.Open(dir + "/large")
	must(b, err)
	b.Cleanup(func() { _ = file.Close() })
	m.Start(append([]string{"up", "--base-sources", "dir:" + harness.TinyTree(b, "dd"), "--sandbox-memory", "2GiB", "--host-paths", dir}, harness.ContainerFlags()...)...)
	conn := clientconn.NewLocal(filepath.Join(m.DataDir(), "cloister.sock"), "")
	b.Cleanup(conn.Close)
	_, err = conn.API.CreateVolume(b.Context(), client.CreateVolumeRequest{Name: "data", HostPath: dir, ReadOnly: true})
	must(b, err)
	readers := map[string]func(){"host": func() { must(b, exec.Command("dd", "if="+file.Name(), "of=/dev/null", "bs=1M").Run()) }}
	engines := []string{"gvisor", "container"}
	for _, engine := range engines {
		s, err := conn.API.CreateSandbox(b.Context(), client.CreateSandboxRequest{
			TimeoutSeconds: 3600, Metadata: map[string]string{"cloister.dev/engine": engine, "cloister.dev/mounts": "data:/data"},
		})
		must(b, err)
		g, err := conn.Guest(b.Context(), s.ID, "root")
		must(b, err)
		readers[engine] = func() { must(b, g.Command(b.Context(), "/bin/dd", "if=/data/large", "of=/dev/null", "bs=1M")) }
	}
	disk, cache := times{}, times{}
	for b.Loop() {
		for name, read := range readers {
			must(b, unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
			disk.take(name, read)
			cache.take(name, read)
		}
	}
	for from, took := range map[string]times{"disk": disk, "cache": cache} {
		b.ReportMetric(1024/took.median("host"), from+"-host-MiB/s")
		for _, engine := range engines {
			b.ReportMetric(took.median("host")/took.median(engine), from+"-"+engine+"/host")
		}
	}
}

// BenchmarkWatcher times a new file in a host directory, until the client of a watch in a sandbox gets its event.
func BenchmarkWatcher(b *testing.B) {
	dir := b.TempDir()
	d := harness.Start(b, "--host-paths", dir)
	conn := clientconn.New(d.APIURL, d.Key, d.ProxyURL)
	b.Cleanup(conn.Close)
	_, err := conn.API.CreateVolume(b.Context(), client.CreateVolumeRequest{Name: "data", HostPath: dir})
	must(b, err)
	s, err := conn.API.CreateSandbox(b.Context(), client.CreateSandboxRequest{TimeoutSeconds: 3600, Volumes: []client.VolumeMount{{Volume: "data", Path: "/data"}}})
	must(b, err)
	g, err := conn.Open(b.Context(), s, "root")
	must(b, err)
	ctx, call := connect.NewClientContext(b.Context())
	call.RequestHeader().Set("X-Access-Token", s.AccessToken)
	events, err := filesystemconnect.NewFilesystemClient(&http.Client{Timeout: time.Hour}, g.URL).WatchDir(ctx, &filesystem.WatchDirRequest{Path: "/data"})
	must(b, err)
	await := func(name string) {
		for events.Receive() {
			if events.Msg().GetFilesystem().GetName() == name {
				return
			}
		}
		b.Fatal(events.Err())
	}
	await("") // the watch has started
	took := times{}
	for n := 0; b.Loop(); n++ {
		took.take("event", func() {
			must(b, os.WriteFile(filepath.Join(dir, strconv.Itoa(n)), nil, 0o600))
			await(strconv.Itoa(n))
		})
	}
	b.ReportMetric(1000*took.median("event"), "p50-ms")
	b.ReportMetric(1000*slices.Max(took["event"]), "max-ms")
}
