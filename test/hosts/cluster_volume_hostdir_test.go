package hosts_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/test/harness"
)

// hostDirs is a cluster in which only the node "home" offers the directories below root.
type hostDirs struct {
	*harness.Cluster

	root string
}

func TestHostDirectories(t *testing.T) {
	root := t.TempDir()
	var beforePurge map[string]string
	t.Cleanup(func() { // after the harness has purged the hosts
		if diff := cmp.Diff(beforePurge, ownersAndModes(t, root)); diff != "" {
			t.Errorf("a removal or a purge has changed the files:\n%s", diff)
		}
	})
	programs := []string{"/bin/ln", "/bin/chown", "/bin/mknod", "/bin/cp", "/usr/bin/stat"}
	c := &hostDirs{harness.NewCluster(t, harness.Shape{Nodes: 1, Programs: programs, Flags: harness.ContainerFlags()}), root}
	c.fails(t, "host-paths", "volume", "create", "early", "--host-path", root)
	c.fails(t, "--host-path", "sandbox", "create", "--volume", root+":/app")
	c.fails(t, "--image", "sandbox", "create", "--template", "python:3.13")
	home := c.Join(c.Lab.Machine("home"), "node", "--host-paths", root)
	c.Wait("the node", func(ctx context.Context) bool { return nodeState(ctx, c.Cluster, home) == "ready" })
	t.Run("owners and privileges", c.ownersAndPrivileges)
	t.Run("open file in a subpath", c.openFileInSubPath)
	t.Run("another user", c.anotherUser)
	t.Run("resize without the directory", c.resizeWithoutDirectory)
	t.Run("nested mount", c.nestedMount)
	for _, engine := range []string{"gvisor", "container"} {
		t.Run("read-only in "+engine, func(t *testing.T) { c.readOnly(t, engine) })
		t.Run("subpath in "+engine, func(t *testing.T) { c.subPath(t, engine) })
	}
	c.offer(t, "removed")
	beforePurge = ownersAndModes(t, root)
	c.run(t, "volume", "rm", "removed")
}

func (c *hostDirs) ownersAndPrivileges(t *testing.T) {
	dir := c.offer(t, "work")
	c.onHost(t, os.WriteFile(dir+"/program", []byte("privileged"), 0o600), syscall.Chmod(dir+"/program", 0o4755))
	box := c.run(t, "sandbox", "create", "--volume", "work:/work")
	c.run(t, "sandbox", "exec", box, "cd /work && umask 022 && echo more >>sub/file && mkdir new && echo x >new/file && ln -s file new/link && ln new/file new/hard")
	c.want(t, box, "cd /work && umask 022 && cp program copy && chmod 6755 copy && chown 0:0 . copy sub/file && stat -c %u:%g . copy", "1000:1000\n1000:1000")
	for _, script := range []string{"echo x >>program", ": >program", "ln program second"} {
		c.fails(t, "not permitted", "sandbox", "exec", "-u", "root", box, "cd /work; "+script)
	}
	c.want(t, box, "cd /work; mknod null c 1 3 2>&-; mknod whiteout c 0 0 2>&-; cat program", "privileged")
	c.run(t, "volume", "cp", dir+"/program", "work:/upload")
	got := ownersAndModes(t, dir)
	if upload := got["/upload"]; !strings.HasPrefix(upload, "4321:8765 -rw") {
		t.Errorf("an upload is %s", upload)
	}
	want := map[string]string{
		"": "4321:8765 drwx------", "/sub": "4321:8765 drwx------", "/sub/file": "4321:8765 -rw-------", "/program": "0:0 urwxr-xr-x", "/copy": "4321:8765 -rwxr-xr-x",
		"/new": "4321:8765 drwxr-xr-x", "/new/file": "4321:8765 -rw-r--r--", "/new/hard": "4321:8765 -rw-r--r--", "/new/link": "4321:8765 Lrwxrwxrwx", "/upload": got["/upload"],
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the host's files:\n%s", diff)
	}
	c.onHost(t, os.WriteFile(dir+"/new/file", []byte("from the host"), 0o600))
	c.want(t, box, "cat /work/new/file", "from the host")
	c.fails(t, "mount it read-only", "sandbox", "create", "--engine", "container", "--volume", "work:/work")
	if plan, _ := try(t, c.Server, "node", "drain", "home", "--dry-run"); !strings.Contains(plan, "no other node has the host directory") {
		t.Errorf("the plan of a drain: %s", plan)
	}
	c.run(t, "sandbox", "kill", box)
}

// openFileInSubPath checks that a resume compares the right file of a managed volume with the one that the sandbox has open.
func (c *hostDirs) openFileInSubPath(t *testing.T) {
	c.run(t, "volume", "create", "managed", "--shared")
	c.run(t, "volume", "cp", "/bin/true", "managed:/file")
	box := c.run(t, "sandbox", "create", "-m", "cloister.dev/mounts=managed/jobs/1:/out,managed/jobs/2:/more")
	c.run(t, "sandbox", "exec", box, "exec 3>/out/file; echo first >&3; sleep 1000 >/dev/null 2>&1 &")
	c.run(t, "sandbox", "pause", box)
	c.run(t, "sandbox", "resume", box)
	if got := c.run(t, "volume", "cp", "managed:/jobs/1/file", "-"); got != "first" {
		t.Errorf("the volume has %q", got)
	}
	c.run(t, "sandbox", "pause", box)
	c.run(t, "volume", "cp", "/bin/true", "managed:/jobs/1/file")
	c.run(t, "sandbox", "resume", box)
	c.run(t, "sandbox", "pause", box)
	c.run(t, "sandbox", "resume", "--cold", box)
	c.want(t, box, "echo /out/* /more/*", "/out/file /more/*")
	c.run(t, "sandbox", "kill", box)
}

// anotherUser uses an image in which UID 1000 is taken, as in those of Node.js and Ubuntu.
func (c *hostDirs) anotherUser(t *testing.T) {
	tree := harness.TinyTree(t)
	c.onHost(t, os.MkdirAll(tree+"/etc", 0o755), os.WriteFile(tree+"/etc/passwd", []byte("node:x:1000:1000::/:/bin/sh\n"), 0o644))
	c.run(t, "template", "create", "node", "--from", "dir:"+tree, "--bare")
	c.offer(t, "project")
	box := c.run(t, "sandbox", "create", "--template", "node", "--volume", "project:/work")
	c.run(t, "sandbox", "exec", box, "[ $UID = 1001 ] && echo more >>/work/sub/file")
	c.run(t, "sandbox", "kill", box)
}

func (c *hostDirs) resizeWithoutDirectory(t *testing.T) {
	dir := c.offer(t, "renamed")
	box := c.run(t, "sandbox", "create", "--volume", "renamed:/work")
	c.onHost(t, os.Rename(dir, dir+"-since"))
	c.fails(t, "does not exist", "sandbox", "restart", box, "--memory", "1GiB")
	c.want(t, box, "cat /work/sub/file", "renamed")
	c.run(t, "sandbox", "kill", box)
}

func (c *hostDirs) nestedMount(t *testing.T) {
	inner := c.offer(t, "outer") + "/sub"
	c.onHost(t, syscall.Mount("none", inner, "tmpfs", 0, ""))
	t.Cleanup(func() { _ = syscall.Unmount(inner, syscall.MNT_DETACH) })
	c.fails(t, "contains the mount point", "volume", "cp", "outer:/sub/file", "-")
	c.run(t, "volume", "create", "inner", "--host-path", inner, "--node", "home")
	c.onHost(t, syscall.Unmount(inner, syscall.MNT_DETACH))
	c.fails(t, "mount its file system", "sandbox", "create", "--volume", "inner:/data")
}

func (c *hostDirs) readOnly(t *testing.T, engine string) {
	t.Helper()
	name := "fixed-" + engine
	c.offer(t, name, "--read-only", "--owner", "7:8")
	box := c.run(t, "sandbox", "create", "--engine", engine, "--volume", name+":/data")
	c.want(t, box, "cat /data/sub/file; stat -c ' %u:%g' /data/sub/file", name+" 7:8")
	c.fails(t, "Read-only", "sandbox", "exec", "-u", "root", box, "rm /data/sub/file")
	c.run(t, "sandbox", "kill", box)
}

// subPath mounts a subpath in a running sandbox, and replaces it with a link during a pause.
func (c *hostDirs) subPath(t *testing.T, engine string) {
	t.Helper()
	dir := c.offer(t, engine)
	c.onHost(t, os.WriteFile(dir+"/secret", nil, 0o600), os.Symlink("../secret", dir+"/sub/relative"), os.Symlink(dir+"/secret", dir+"/sub/absolute"))
	box := c.run(t, "sandbox", "create", "--engine", engine, "-m", "cloister.dev/node-selector=cloister.dev/hostname=home")
	c.fails(t, "/bin/cat", "sandbox", "mount", box, engine+"/sub:/bin/cat:ro")
	c.fails(t, "does not exist", "sandbox", "mount", box, engine+"/none:/data:ro")
	for range 2 {
		if got := c.run(t, "sandbox", "mount", box, engine+"/sub:/data:ro"); got != engine+"/sub:/data:ro" {
			t.Errorf("the mounts are %s", got)
		}
	}
	const read = `cd /data; cat file; for f in relative absolute ../secret; do [ ! -e $f ] || echo " and $f"; done`
	c.want(t, box, read, engine)
	c.run(t, "sandbox", "pause", box, fmt.Sprint("--files=", engine == "container"))
	c.onHost(t, os.Rename(dir+"/sub", dir+"/aside"), os.Symlink(".", dir+"/sub"))
	c.fails(t, "symbolic link", "sandbox", "resume", box)
	c.onHost(t, os.Remove(dir+"/sub"), os.Rename(dir+"/aside", dir+"/sub"))
	c.run(t, "sandbox", "resume", box)
	c.want(t, box, read, engine)
	c.run(t, "sandbox", "kill", box)
}

// offer creates a volume from a new directory that is private to a user of the host. Its file sub/file contains the name.
func (c *hostDirs) offer(t *testing.T, name string, flags ...string) string {
	t.Helper()
	dir := filepath.Join(c.root, name)
	c.onHost(t, os.MkdirAll(dir+"/sub", 0o700), os.WriteFile(dir+"/sub/file", []byte(name), 0o600))
	c.onHost(t, os.Chown(dir, 4321, 8765), os.Chown(dir+"/sub", 4321, 8765), os.Chown(dir+"/sub/file", 4321, 8765))
	c.run(t, append([]string{"volume", "create", name, "--host-path", dir}, flags...)...)
	return dir
}

func (*hostDirs) onHost(t *testing.T, results ...error) {
	t.Helper()
	if err := errors.Join(results...); err != nil {
		t.Fatal(err)
	}
}

// run returns the standard output of a command that must succeed.
func (c *hostDirs) run(t *testing.T, args ...string) string {
	t.Helper()
	out, code := c.Server.CLI(t.Context(), args...)
	if code != 0 {
		t.Fatalf("%q: exit code %d, %s", args, code, out)
	}
	return strings.TrimSpace(out)
}

func (c *hostDirs) fails(t *testing.T, want string, args ...string) {
	t.Helper()
	if out, code := try(t, c.Server, args...); code == 0 || !strings.Contains(out, want) {
		t.Errorf("%q: exit code %d, %s; want the error %q", args, code, out, want)
	}
}

func (c *hostDirs) want(t *testing.T, box, script, want string) {
	t.Helper()
	if got := c.run(t, "sandbox", "exec", "-u", "root", box, script); got != want {
		t.Errorf("%s: %q; want %q", script, got, want)
	}
}

func ownersAndModes(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		var st syscall.Stat_t
		if err = errors.Join(err, syscall.Lstat(name, &st)); err == nil {
			out[strings.TrimPrefix(name, dir)] = fmt.Sprintf("%d:%d %v", st.Uid, st.Gid, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
	return out
}
