package mounts

import (
	"path"
	"strings"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/user"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
)

// Owner is a user and group of the guest.
type Owner struct{ UID, GID uint32 }

// PrepareHomeArgs names a user and the paths of mounts.
type PrepareHomeArgs struct {
	User  string
	Paths []string
}

// PrepareHome looks up a user, and falls back to root. It gives the user the root-owned directories between the home and each mount in it.
func (g *Guest) PrepareHome(args *PrepareHomeArgs, out *Owner) error {
	return g.inRoot(func(t *tree) error {
		uid, gid, _ := user.GetExecUIDGIDFromUser(t.ctx, t.space, args.User) // root on error
		*out = Owner{UID: uint32(uid), GID: uint32(gid)}
		env, err := user.MaybeAddExecUserHome(t.ctx, t.space, uid, nil)
		if err != nil || uid == auth.RootKUID {
			return err
		}
		home := path.Clean(strings.TrimPrefix(env[0], "HOME="))
		if !t.belongsTo(home, out.UID) {
			return nil
		}
		for _, mount := range args.Paths {
			if err := t.giveParents(mount, home, *out); err != nil {
				return err
			}
		}
		return nil
	})
}

func (t *tree) giveParents(mount, home string, to Owner) error {
	for dir := path.Dir(mount); strings.HasPrefix(dir, home+"/") && t.belongsTo(dir, 0); dir = path.Dir(dir) {
		if err := t.chown(t.at(dir), to); err != nil {
			return err
		}
	}
	return nil
}

// ChownArgs names a mount and its new owner.
type ChownArgs struct {
	Owner

	Path string
}

// Chown changes the owner of a mount's top directory.
func (g *Guest) Chown(args *ChownArgs, _ *struct{}) error {
	return g.inRoot(func(t *tree) error {
		at := t.at(args.Path)
		at.FollowFinalSymlink = true // as Mount does
		return t.chown(at, args.Owner)
	})
}

// tree is the guest's files as its first process sees them, with all permissions.
type tree struct {
	ctx   context.Context
	vfs   *vfs.VirtualFilesystem
	space *vfs.MountNamespace
	root  vfs.VirtualDentry
	creds *auth.Credentials
}

func (t *tree) at(name string) *vfs.PathOperation {
	return &vfs.PathOperation{Root: t.root, Start: t.root, Path: fspath.Parse(name)}
}

// belongsTo reports whether a path is a directory that uid owns.
func (t *tree) belongsTo(dir string, uid uint32) bool {
	st, err := t.vfs.StatAt(t.ctx, t.creds, t.at(dir), &vfs.StatOptions{Mask: linux.STATX_TYPE | linux.STATX_UID})
	return err == nil && st.Mode&linux.S_IFMT == linux.S_IFDIR && st.UID == uid
}

func (t *tree) chown(at *vfs.PathOperation, to Owner) error {
	return t.vfs.SetStatAt(t.ctx, t.creds, at, &vfs.SetStatOptions{Stat: linux.Statx{Mask: linux.STATX_UID | linux.STATX_GID, UID: to.UID, GID: to.GID}})
}
