package hosts_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestPausedSandboxRetainsOpenFiles changes a paused sandbox's files in each way that the file API has, and then moves the volume.
func TestPausedSandboxRetainsOpenFiles(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{Nodes: 2})
	from, to, upload := c.Nodes[0], c.Nodes[1], t.TempDir()
	run := func(args ...string) string { t.Helper(); return strings.TrimSpace(mustRun(t, c.Server, args...)) }
	if err := os.WriteFile(filepath.Join(upload, "file"), []byte("new\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	run("node", "cordon", to.Name)
	run("volume", "create", "v", "--shared")
	run("volume", "cp", "/usr/bin/flock", "v:/flock") // the template lacks it
	id := run("sandbox", "create", "--timeout", "30m", "--volume", "v:/data")
	sh := func(script string) string { t.Helper(); return run("sandbox", "exec", "-u", "root", id, script) }
	sh(`set -e; cd /data; mv flock /bin; chmod +x /bin/flock; mkdir -p tree dir/sub work
		for f in replaced deleted later tree/file dir/sub/file; do echo $f >$f; done
		exec 3<replaced 4<deleted 5<later 6<tree/file 7<dir/sub/file; flock 3; cd work
		(until [ -e /tmp/go ]; do sleep 0.1; done; for n in 3 4 5 6 7; do cat <&$n; done >/tmp/part; mv /tmp/part /tmp/read) >/dev/null 2>&1 &`)
	run("sandbox", "pause", id)
	for range 2 {
		run("volume", "cp", upload+"/file", "v:/replaced")
	}
	run("volume", "cp", upload+"/.", "v:/tree")
	for _, name := range []string{"deleted", "dir", "work"} {
		volumeRequest(t, c, http.MethodDelete, "v/path?path="+name, nil)
	}
	run("node", "uncordon", to.Name)
	run("node", "drain", from.Name, "--all")
	to.Kill()
	to.Again()
	c.Wait("an upload to the restarted node", func(context.Context) bool {
		_, code := try(t, c.Server, "volume", "cp", upload+"/file", "v:/later")
		return code == 0
	})
	for _, verb := range []string{"resume", "pause", "resume"} {
		run("sandbox", verb, id)
	}
	got := sh(`: >/tmp/go; until [ -e /tmp/read ]; do sleep 0.1; done; cd /data; shopt -s dotglob; echo $(cat /tmp/read replaced tree/file) * tree/*`)
	if want := "replaced deleted later tree/file dir/sub/file new new later replaced tree tree/file"; got != want { //nolint:dupword // two files
		t.Errorf("got %q, want %q", got, want)
	}
	sh("sleep 600 </data/later >/dev/null 2>&1 &")
	run("sandbox", "pause", id)
	run("volume", "cp", upload+"/file", "v:/later")
	run("sandbox", "kill", id)
	c.Wait("the deletion of the copies", func(context.Context) bool {
		left, _ := filepath.Glob(filepath.Join(to.DataDir(), "node", "volumes", "vol_*", "retained", "*"))
		return len(left) == 0
	})
}

// volumeRequest sends a request to the file API. target starts with the volume's name.
func volumeRequest(t *testing.T, c *harness.Cluster, method, target string, body io.Reader) {
	t.Helper()
	name, operation, _ := strings.Cut(target, "/")
	v, err := c.Client().GetVolume(t.Context(), name)
	req, invalid := http.NewRequestWithContext(t.Context(), method, "http://localhost/volumecontent/"+v.ID+"/"+operation, body)
	if err = errors.Join(err, invalid); err != nil {
		t.Error(err)
		return
	}
	req.Header.Set("Authorization", "Bearer "+v.Token)
	resp, err := (&http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(c.Server.DataDir(), "cloister.sock"))
	}}).RoundTrip(req)
	if err != nil || resp.Body.Close() != nil || resp.StatusCode >= http.StatusMultipleChoices {
		t.Errorf("%s %s: %+v, %v", method, target, resp, err)
	}
}
