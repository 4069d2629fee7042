package api_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// limitDisk sets the disk quota of the project "course".
func limitDisk(t *testing.T, c *servertest.Cluster, bytes int64) {
	t.Helper()
	(&caller{handler: c.Handler(), key: c.Key(t)}).ok(t, "PATCH", "/v1/projects/course", fmt.Sprintf(`{"quota":{"disk_bytes":%d}}`, bytes))
}

// expectDisk checks the disk usage of the project "course".
func expectDisk(t *testing.T, c *servertest.Cluster, when string, want int64) {
	t.Helper()
	if _, used := c.Cluster.Quotas.Of("course"); used.DiskBytes != want {
		t.Errorf("%s: the project uses %d bytes of disk; want %d", when, used.DiskBytes, want)
	}
}

// The fake node's snapshots take 2 MiB, and a sandbox of "base" has a disk of 4 GiB.
func TestSnapshotsStayWithinDiskQuota(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	course := &caller{handler: c.Handler(), key: c.KeyIn(t, "course", types.KeySandboxes)}
	limitDisk(t, c, 4<<30+3*mib)
	path := "/sandboxes/" + course.create(t, `{"templateID":"base"}`) + "/snapshots"
	course.ok(t, "POST", path, `{"name":"one"}`)
	course.ok(t, "POST", path, `{"name":"one"}`) // replaces the first
	for _, body := range []string{`{}`, `{"name":"one:other"}`} {
		course.expect(t, http.StatusTooManyRequests, "POST", path, body)
		course.expect(t, http.StatusTooManyRequests, "POST", "/v1"+path, body)
	}
	if kept := c.Node.Checkpoints(); len(kept) != 1 {
		t.Errorf("the node keeps the checkpoints %v; want one", kept)
	}
	c.Restart(t, nil)
	c.Join(t, c.Node)
	expectDisk(t, c, "after a restart", 4<<30+2*mib)
	course.handler = c.Handler()
	course.ok(t, "DELETE", "/v1/snapshots/one", "")
	expectDisk(t, c, "without the snapshot", 4<<30)
}

// The fake node's images take 1 MiB, and the checkpoints of its builds 7 MiB.
func TestTemplatesStayWithinDiskQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		course := &caller{handler: c.Handler(), key: c.KeyIn(t, "course", types.KeySandboxes)}
		const build = `{"name":"app","sources":["debian:bookworm"]}`
		start := func() string {
			return decode[client.StartedBuild](t, course.ok(t, "POST", "/v1/templates", build)).BuildID
		}
		limitDisk(t, c, 4<<30)
		id := start()
		course.expect(t, http.StatusTooManyRequests, "POST", "/v1/templates", build)
		limitDisk(t, c, 4*mib)
		c.Node.SaveBuild(id, nil)
		c.Node.FinishBuild(id, "sha256:large", "")
		if body := course.ok(t, "GET", "/v1/builds/"+id, "").Body.String(); !strings.Contains(body, `"failed"`) || !strings.Contains(body, "quota") {
			t.Errorf("a build whose result exceeds the quota: %s", body)
		}
		if !slices.Contains(c.Node.Removed(), "sha256:large") {
			t.Error("the node keeps the image of the failed build")
		}
		expectDisk(t, c, "after the failed build", 0)

		limitDisk(t, c, 5<<30)
		id = start()
		c.Node.FinishBuild(id, "sha256:small", "")
		course.ok(t, "GET", "/v1/builds/"+id, "")
		expectDisk(t, c, "with a template", mib)
		c.Node.SetImages(servertest.BaseDigest, "sha256:small")
		box := course.create(t, `{"templateID":"app"}`)
		course.ok(t, "DELETE", "/v1/templates/app", "")
		expectDisk(t, c, "while a sandbox uses the deleted template's image", 4<<30+mib)
		c.Restart(t, nil)
		c.Join(t, c.Node)
		course.handler = c.Handler()
		expectDisk(t, c, "after a restart", 4<<30+mib)
		course.ok(t, "DELETE", "/sandboxes/"+box, "")
		go func() { _ = c.Templates.Run(t.Context()) }()
		<-time.After(time.Minute + time.Second)
		expectDisk(t, c, "after the sandbox", 0)
		if retained, _ := c.Records.RetainedImages(t.Context()); len(retained) > 0 {
			t.Errorf("the store still has %v", retained)
		}
	})
}

func TestImagesStayWithinDiskQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVMCluster(t, nil)
		course := &caller{handler: c.Handler(), key: c.KeyIn(t, "course", types.KeySandboxes)}
		limitDisk(t, c.Cluster, 10*mib+1024)
		course.addImage(t, "disk")
		course.ok(t, "POST", "/v1/vms", smallVM("web"))
		course.ok(t, "POST", "/v1/images", `{"name":"same","file":"disk"}`) // shares the file
		course.ok(t, "PUT", "/v1/files/other?complete=true", strings.Repeat("x", 512))
		course.expect(t, http.StatusTooManyRequests, "POST", "/v1/images", `{"name":"other","file":"other"}`)
		course.ok(t, "DELETE", "/v1/images/disk", "")
		course.ok(t, "DELETE", "/v1/images/same", "")
		c.restart(t)
		expectDisk(t, c.Cluster, "while a VM uses the file", 10*mib+1024)
		course.handler = c.Handler()
		course.ok(t, "DELETE", "/v1/vms/web", "")
		expectDisk(t, c.Cluster, "without the VM", 0)
	})
}

func TestUploadsStayWithinQuotaAndReservedDisk(t *testing.T) {
	for _, reserved := range []int64{0, 1 << 60} {
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.ReservedDisk = reserved })
		course := &caller{handler: c.Handler(), key: c.KeyIn(t, "course", types.KeySandboxes)}
		if reserved == 0 {
			limitDisk(t, c, mib)
		}
		for _, path := range []string{"/v1/files/abc?complete=true", course.uploadLink(t, "abc")} {
			course.expect(t, http.StatusInsufficientStorage, "PUT", path, strings.Repeat("x", mib+1))
		}
	}
}

// uploadLink returns the path and the query of a signed link.
func (c *caller) uploadLink(t *testing.T, hash string) string {
	t.Helper()
	return strings.TrimPrefix(decode[struct{ URL string }](t, c.ok(t, "GET", "/templates/base/files/"+hash, "")).URL, "http://example.com")
}
