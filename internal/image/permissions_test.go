package image

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/image/tree"
)

func TestGrantAccess(t *testing.T) {
	root := tree.New(tree.DefaultLimits())
	files := []struct {
		path, text           string
		before, after, owner uint32
	}{
		{"/etc/passwd", "user:x:7:7::/home/user:/bin/sh\n", 0o644, 0o644, 0},
		{GuestPath, "", 0o755, 0o755, 0},
		{"/usr/local/bin/mcp-gateway", "", 0o755, 0o755, 0},
		{"/usr/local/bin/setuid", "", 0o4755, 0o4755, 0},
		{"/usr/local/bin/script", "", 0o644, 0o777, 0},
		{"/usr/local/bin/pip", "", 0o755, 0o777, 7},
		{"/usr/local/lib/python3/site-packages/pip.dist-info/RECORD", "../../../bin/pip,,\n../../../bin/cloister-guest,,\n", 0o644, 0o666, 0},
		{CertificateDir + "/own.crt", "", 0o644, 0o644, 0},
		{"/code/key", "", 0o600, 0o600, 0},
		{"/home/user/a/b", "", 0o600, 0o600, 7},
	}
	for _, f := range files {
		if err := root.WriteFile(f.path, []byte(f.text), tree.Attr{Perm: f.before}); err != nil {
			t.Fatal(err)
		}
	}
	if err := root.Symlink("/etc", "/code/link", tree.Attr{}); err != nil {
		t.Fatal(err)
	}
	root.Lookup(localBin).UID = 7
	for range 2 {
		grantAccess(root)
		for _, f := range files {
			if n := root.Lookup(f.path); n.Mode&0o7777 != f.after || n.UID != f.owner {
				t.Errorf("%s: mode %o, owner %d; want %o, %d", f.path, n.Mode, n.UID, f.after, f.owner)
			}
		}
		for _, dir := range []string{"/usr/local", localBin, "/usr/local/share"} {
			if n := root.Lookup(dir); n.Mode&0o7777 != 0o1777 || n.UID != 0 {
				t.Errorf("%s: mode %o, owner %d; want 1777 and root", dir, n.Mode, n.UID)
			}
		}
	}
}
