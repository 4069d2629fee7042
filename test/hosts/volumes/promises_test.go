package volumes_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// likeADisk runs the fstest checks on one host. It then checks that the files are visible on the next host, and on the first again.
func (c *cluster) likeADisk(t *testing.T, class string, first, next *harness.Machine) {
	t.Helper()
	t.Run("like a disk", func(t *testing.T) {
		v := c.volume(t, client.CreateVolumeRequest{Class: class})
		b := c.mount(t, v, first)
		b.run("fstest check /data")
		b.run("echo one > /data/notes; [ ! -e /data/later ]")
		_, err := b.api.PauseSandbox(t.Context(), b.Sandbox.ID, "")
		must(t, err)
		_, err = b.api.ResumeSandbox(t.Context(), b.Sandbox.ID, client.ResumeSandboxRequest{})
		must(t, err)
		b.run("echo two >> /data/notes")
		b.kill()
		b = c.mount(t, v, next)
		b.run("echo three >> /data/notes; echo new > /data/later")
		b.kill()
		b = c.mount(t, v, first)
		b.reads("/data/notes", "one two three")
		b.reads("/data/later", "new")
		b.kill()
		must(t, b.api.DeleteVolume(t.Context(), v))
	})
}

// shared runs two sandboxes that lock, count and append concurrently. Each must see the other's changes immediately.
func (c *cluster) shared(t *testing.T, class string, here, there *harness.Machine) {
	t.Helper()
	t.Run("shared", func(t *testing.T) {
		v := c.volume(t, client.CreateVolumeRequest{Class: class, Shared: true})
		a, b := c.mount(t, v, here), c.mount(t, v, there)
		var both sync.WaitGroup
		both.Go(func() { a.run("fstest contend /data 50") })
		b.run("fstest contend /data 50")
		both.Wait()
		a.run("fstest contended /data 100")
		if here == there { // memory mappings are shared only within one host
			both.Go(func() { a.run("fstest meet /data 0") })
			b.run("fstest meet /data 1")
			both.Wait()
		}
		b.run("[ ! -e /data/notes ]")
		a.run("echo one > /data/notes")
		b.reads("/data/notes", "one")
		a.run("echo longer > /data/notes")
		b.reads("/data/notes", "longer")
		a.reads("/data/notes", "longer")
		b.run("echo second 1<> /data/notes") // in place, over the first sandbox's data
		a.reads("/data/notes", "second")
		a.run("echo renamed > /data/new; mv /data/new /data/notes")
		b.reads("/data/notes", "renamed")
		a.run("rm /data/notes")
		b.run("[ ! -e /data/notes ]")
		a.kill()
		b.kill()
		must(t, b.api.DeleteVolume(t.Context(), v))
	})
}

// small is the size of volumes and file systems that tests fill.
const small = 16 << 20

// full fills a volume with an fstest command. A volume with a size is then enlarged. For size 0, the class itself must be small.
func (c *cluster) full(t *testing.T, class string, size int64, command string) {
	t.Helper()
	t.Run("full", func(t *testing.T) {
		v := c.volume(t, client.CreateVolumeRequest{Class: class, SizeBytes: size})
		b := c.mount(t, v, nil)
		b.run("fstest " + command + " /data")
		b.kill()
		if size > 0 {
			_, err := b.api.ResizeVolume(t.Context(), v, 4*size)
			must(t, err)
			b = c.mount(t, v, nil)
			b.run(fmt.Sprintf("head -c %d /dev/zero > /data/more; sync /data/more", size+2<<20))
			b.kill()
		}
		must(t, b.api.DeleteVolume(t.Context(), v))
	})
}

// sized tests volumes with a size limit in a class whose file system has no quotas. The pattern below matches the class's mount points on
// the hosts.
func (c *cluster) sized(t *testing.T, class, below string) {
	t.Helper()
	t.Run("with a size", func(t *testing.T) {
		with := *c
		with.size = 4 * small
		with.full(t, class, small, "fill")
		with.likeADisk(t, class, c.one, c.two)
		with.shared(t, class, c.two, nil)
		v := with.volume(t, client.CreateVolumeRequest{Class: class})
		b := c.mount(t, v, c.two)
		b.run("echo kept > /data/notes")
		shell(t, fmt.Sprintf(`for f in %s/%s/volume.img; do [ -f $f ]; flock -n -E 9 8 8<>$f || s=$?; [ "$s" = 9 ]; s=; done`, below, c.idOf(t, v))) // every host sees its lock
		b.kill()
		b = c.mount(t, with.volume(t, client.CreateVolumeRequest{From: v}), c.one)
		b.reads("/data/notes", "kept")
		b.kill()
	})
}

// mounts matches the directories below which nodes mount servers and disks.
const mounts = "/run/cloister/volumes/*"

func (c *cluster) idOf(t *testing.T, volume string) string {
	t.Helper()
	v, err := c.conn.API.GetVolume(t.Context(), volume)
	must(t, err)
	return v.ID
}

// loseMount unmounts a volume's disk, if it has one that can move between nodes, as a kernel crash would.
func (c *cluster) loseMount(t *testing.T, volume string) {
	t.Helper()
	shell(t, fmt.Sprintf(`for disk in %s/disk-%s; do [ ! -e $disk ] || umount -l $disk; done`, mounts, c.idOf(t, volume)))
}

// fenced kills the second host while it has paused sandboxes, and restarts it after their volumes are mounted on the first host.
// Afterwards, it is no longer a member.
func (c *cluster) fenced(t *testing.T, volumes ...client.CreateVolumeRequest) {
	t.Helper()
	t.Run("a dead node returns", func(t *testing.T) {
		api, paused := c.conn.API, map[string]string{}
		// A sandbox with a local volume gets no replica. With one, the node would refuse the resume before it checks the volume's owner.
		anchor := client.VolumeMount{Volume: c.volume(t, client.CreateVolumeRequest{Class: "local", Shared: true}), Path: "/anchor"}
		_, err := api.MoveVolume(t.Context(), anchor.Volume, c.two.Name)
		must(t, err)
		for _, ask := range volumes {
			v := c.volume(t, ask)
			b := c.mount(t, v, c.two, anchor)
			b.run("echo before > /data/notes; sync /data/notes")
			_, err := api.PauseSandbox(t.Context(), b.Sandbox.ID, "")
			must(t, err)
			paused[v] = b.Sandbox.ID
		}
		c.two.Kill()
		for v := range paused {
			c.loseMount(t, v)
			if _, err := api.CreateSandbox(t.Context(), mounting(v, c.one)); err == nil {
				t.Error("the volume of an unresponsive node was mounted on another node")
			}
		}
		c.Wait("the removal of the node", func(ctx context.Context) bool { return api.RemoveNode(ctx, c.two.Name, true) == nil })
		for v := range paused {
			c.mount(t, v, c.one).reads("/data/notes", "before")
		}
		c.Lab.Isolate(c.two) // so that no server can notify it
		c.two.Again()
		for _, id := range paused {
			_, err := c.two.Client().ResumeSandbox(t.Context(), id, client.ResumeSandboxRequest{})
			if err == nil || !strings.Contains(err.Error(), "moved to node") {
				t.Errorf("resume on the volume's former node: %v; want an error that names the new node", err)
			}
		}
	})
}
