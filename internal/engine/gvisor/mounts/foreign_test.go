package mounts

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/context"
)

// TestForeignDirectory sends the requests that create privileged files in other directories.
func TestForeignDirectory(t *testing.T) {
	needRoot(t)
	dir, ctx := t.TempDir(), context.Background()
	netRaw := []byte{0: 1, 3: 2, 5: 0x20, 19: 0}
	if err := errors.Join(os.Chown(dir, 7, 8), os.WriteFile(dir+"/capable", nil, 0o600), unix.Setxattr(dir+"/capable", "security.capability", netRaw, 0)); err != nil {
		t.Fatal(err)
	}
	client, root := ask(t, NewServers("/proc/self/exe"), Dir{Path: dir, Foreign: &Owner{UID: 1, GID: 2}})
	at := client.NewFD(root.ControlFD)
	created, _, fd, createErr := at.OpenCreateAt(ctx, "created", unix.O_WRONLY, 0o6644, 0, 0)
	_, mknodErr := at.MknodAt(ctx, "node", unix.S_IFREG|0o6644, 0, 0, 0, 0)
	capable, walkErr := at.Walk(ctx, "capable")
	if err := errors.Join(createErr, mknodErr, walkErr, unix.Close(fd)); err != nil || created.Stat.UID != 1 || created.Stat.GID != 2 {
		t.Fatalf("the guest sees %+v: %v", created.Stat, err)
	}
	for _, name := range []string{"/created", "/node"} {
		var st unix.Stat_t
		if err := unix.Stat(dir+name, &st); err != nil || st.Mode != unix.S_IFREG|0o644 || st.Uid != 7 || st.Gid != 8 {
			t.Errorf("%s has the mode %o and the owner %d:%d: %v", name, st.Mode, st.Uid, st.Gid, err)
		}
	}
	if _, err := at.MknodAt(ctx, "whiteout", unix.S_IFCHR, 0, 0, 0, 0); !errors.Is(err, unix.EPERM) {
		t.Errorf("create a device: %v", err)
	}
	program := client.NewFD(capable.ControlFD)
	if _, _, err := program.OpenAt(ctx, unix.O_RDWR); !errors.Is(err, unix.EPERM) {
		t.Errorf("open a file with capabilities for writing: %v", err)
	}
}

// TestSubIsNoLink covers a guest that replaces a subpath after the node has checked it.
func TestSubIsNoLink(t *testing.T) {
	dir := t.TempDir()
	if err := os.Symlink(t.TempDir(), dir+"/link"); err != nil {
		t.Fatal(err)
	}
	if _, err := openTrees([]Dir{{Path: dir, Sub: "link"}}); !errors.Is(err, unix.ELOOP) {
		t.Errorf("%v; want ELOOP", err)
	}
}
