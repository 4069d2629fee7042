package cluster

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// BenchmarkRecoveryPoint reports how long a recovery point freezes a sandbox, and how much of it is sent to the replica. The first two
// points, which contain everything, are not counted.
func BenchmarkRecoveryPoint(b *testing.B) {
	c := harness.NewCluster(b, harness.Shape{Nodes: 2, Programs: []string{"testdata/workspace"}, Disk: "16G", XFS: true})
	box, err := c.Client().CreateSandbox(b.Context(), client.CreateSandboxRequest{TimeoutSeconds: -1, Resources: client.Resources{MemoryBytes: 1 << 30}})
	if err != nil {
		b.Fatal(err)
	}
	holder := c.Nodes[slices.IndexFunc(c.Nodes, func(m *harness.Machine) bool { return m != c.Machine(box.NodeID) })]
	h := c.Server.HTTP()
	defer h.CloseIdleConnections()
	get := func(ctx context.Context, path string) bool {
		req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://127.0.0.1:3002/sandbox/"+box.ID+"/"+workPort+path, http.NoBody)
		resp, err := h.Do(req)
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	}
	c.Server.CLI(b.Context(), "sandbox", "exec", "-u", "root", box.ID, "/bin/workspace >/dev/null 2>&1 &")
	c.Wait("the project", func(ctx context.Context) bool { return get(ctx, "/ok") })
	var frozen samples
	var sent []float64
	for range 7 {
		get(b.Context(), "/change")
		before := receivedBytes(b, holder)
		frozen = append(frozen, savePoint(b, c, box.ID, func() { get(b.Context(), "/ok") }))
		c.Wait("the replica", func(context.Context) bool { return hasPoint(c.Machine(box.NodeID), holder, box.ID) })
		sent = append(sent, (receivedBytes(b, holder)-before)/(1<<20))
	}
	b.Logf("frozen for %v; sent %.1f MiB", frozen, sent)
	frozen[2:].report(b, "frozen")
	b.ReportMetric(slices.Max(sent[2:]), "sent-max-MiB")
}

// savePoint calls probe repeatedly until one recovery point is saved, and returns its longest duration.
func savePoint(b *testing.B, c *harness.Cluster, id string, probe func()) (longest time.Duration) {
	b.Helper()
	setInterval := func(interval string) {
		if _, err := c.Client().UpdateSandbox(b.Context(), id, client.UpdateSandboxRequest{Metadata: map[string]string{client.CheckpointEveryKey: interval}}); err != nil {
			b.Fatal(err)
		}
	}
	since := time.Now()
	setInterval("1s")
	defer setInterval("off")
	for tick := time.Tick(5 * time.Millisecond); ; <-tick {
		startedAt := time.Now()
		probe()
		longest = max(longest, time.Since(startedAt))
		if s, err := c.Client().GetSandbox(b.Context(), id); err != nil || time.Since(since) > 5*time.Minute {
			b.Fatalf("no recovery point: %v", err)
		} else if s.RecoveryPointAt.After(since) {
			return longest
		}
	}
}

// hasPoint reports whether holder has the one recovery point that home has.
func hasPoint(home, holder *harness.Machine, id string) bool {
	own, _ := filepath.Glob(filepath.Join(home.DataDir(), "node", "snapshots", "pause-"+id+"-*"))
	if len(own) != 1 {
		return false
	}
	_, err := os.Stat(filepath.Join(holder.DataDir(), "node", "snapshots", filepath.Base(own[0])))
	return err == nil
}

func receivedBytes(b *testing.B, m *harness.Machine) (bytes float64) {
	b.Helper()
	table, _ := m.Run(b.Context(), "cat", "/proc/net/dev")
	_, row, _ := strings.Cut(table, "eth0:")
	if _, err := fmt.Sscan(row, &bytes); err != nil {
		b.Fatalf("%v: %s", err, table)
	}
	return bytes
}

// BenchmarkReboot compares the reboot of a systemd host with 50 sandboxes to that of the same host with none. It ends when all run again.
func BenchmarkReboot(b *testing.B) {
	const sandboxes = 50
	lab := harness.NewLab(b)
	h := lab.Host("single")
	sh := func(script string) {
		if out, code := h.Sh(script); code != 0 {
			b.Fatalf("%s: exit code %d\n%s", script, code, out)
		}
	}
	h.Write("/root/.env", "CUBE_SANDBOX_NODE_IP="+h.Addr.String()+"\nCLOISTER_BASE_SOURCES=dir:"+lab.Share()+"/tree\n")
	sh("umount /usr/sbin/mkfs.xfs; cloister up --env-file .env --detach")
	reboot := func(running int) (down, all time.Duration) {
		startedAt := time.Now()
		down = h.Shutdown("reboot")
		h.Boot()
		sh(fmt.Sprintf(`systemctl start cloister; until [ "$(cloister sandbox ls --state running | grep -c running)" = %d ]; do sleep 0.2; done`, running))
		return down, time.Since(startedAt)
	}
	emptyDown, empty := reboot(0)
	sh(fmt.Sprintf(`for i in $(seq %d); do cloister sandbox exec $(cloister sandbox create --timeout 0) 'sleep 9999 >/dev/null 2>&1 &'; done`, sandboxes))
	fullDown, full := reboot(sandboxes)
	b.ReportMetric(empty.Seconds(), "empty-s")
	b.ReportMetric((fullDown - emptyDown).Seconds(), "longer-shutdown-s")
	b.ReportMetric((full - empty).Seconds(), "longer-s")
	b.ReportMetric(0, "ns/op")
}
