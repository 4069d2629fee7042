// Package volumes_test runs the same checks against each storage driver, from sandboxes on two hosts. test/servers runs it against real
// storage servers.
package volumes_test

import (
	"cmp"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/test/harness"
)

// cluster has two hosts that run sandboxes. The first is also the server.
type cluster struct {
	*harness.Cluster
	one, two *harness.Machine
	conn     *clientconn.Conn
	// size is the default size of volumes.
	size int64
}

// newCluster starts a cluster whose sandboxes have the fstest binary. fstest is a path as harness.Tree accepts it.
func newCluster(t *testing.T, fstest string, flags ...string) *cluster {
	t.Helper()
	flags = append(flags, "--pool-min", "0", "--pool-max", "0", "--parked-sentries", "0", "--sandbox-memory", "256MiB", "--reserved-memory", "256MiB", "--reserved-disk", "16MiB")
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Programs: []string{fstest}, Flags: flags})
	conn := clientconn.NewLocal(filepath.Join(c.Server.DataDir(), "cloister.sock"), "")
	t.Cleanup(conn.Close)
	return &cluster{Cluster: c, one: c.Server, two: c.Nodes[0], conn: conn}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// class creates a storage class from its text form in the settings, and returns its name.
func (c *cluster) class(t *testing.T, text string) string {
	t.Helper()
	class, err := types.ParseStorageClass(text)
	must(t, err)
	_, err = c.conn.API.CreateStorageClass(t.Context(), client.StorageClass{Name: class.Name, Driver: string(class.Driver), Parameters: class.Parameters})
	must(t, err)
	return class.Name
}

// volume creates a volume and returns its generated name.
func (c *cluster) volume(t *testing.T, v client.CreateVolumeRequest) string {
	t.Helper()
	v.Name = "test-" + string(types.NewVolumeID())
	v.SizeBytes = cmp.Or(v.SizeBytes, c.size)
	_, err := c.conn.API.CreateVolume(t.Context(), v)
	must(t, err)
	return v.Name
}

// box is a sandbox with a volume at /data.
type box struct {
	*clientconn.Guest
	t   *testing.T
	api *client.Client
}

// mounting returns a create request for a sandbox with a volume on a host. A nil host means any.
func mounting(volume string, on *harness.Machine) client.CreateSandboxRequest {
	ask := client.CreateSandboxRequest{TimeoutSeconds: 3600, Volumes: []client.VolumeMount{{Volume: volume, Path: "/data"}}}
	if on != nil {
		ask.Metadata = map[string]string{"cloister.dev/node-selector": "cloister.dev/hostname=" + on.Name}
	}
	return ask
}

func (c *cluster) mount(t *testing.T, volume string, on *harness.Machine, others ...client.VolumeMount) box {
	t.Helper()
	ask := mounting(volume, on)
	ask.Volumes = append(ask.Volumes, others...)
	s, err := c.conn.API.CreateSandbox(t.Context(), ask)
	must(t, err)
	g, err := c.conn.Guest(t.Context(), s.ID, "root")
	must(t, err)
	return box{g, t, c.conn.API}
}

// run runs a script, which must succeed.
func (b box) run(script string) {
	b.t.Helper()
	b.t.Log(script)
	if err := b.Command(b.t.Context(), "/bin/bash", "-ec", script); err != nil {
		b.t.Errorf("%s: %v", script, err)
	}
}

// reads checks a file's contents.
func (b box) reads(path, text string) {
	b.t.Helper()
	b.run(`mapfile -t lines < ` + path + `; echo "it has: ${lines[*]}"; [ "${lines[*]}" = "` + text + `" ]`)
}

func (b box) kill() {
	b.t.Helper()
	must(b.t, b.api.KillSandbox(b.t.Context(), b.Sandbox.ID))
}
