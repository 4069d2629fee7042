package agent

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"sync"

	"github.com/moby/sys/user"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

const (
	maxPasswdBytes = 1 << 20
	maxImageUsers  = 1024
)

// imageUsers caches the IDs of users in images, because a lookup reads all of an image's directories. The zero value is ready for use.
type imageUsers struct {
	mu    sync.Mutex
	known map[imageUser]engine.Owner
}

type imageUser struct{ digest, name string }

// mountFor returns a sandbox's mount of a volume. A host directory without an owner appears to belong to the sandbox's default user.
func (gs *guests) mountFor(ctx context.Context, r *journal.Record, v types.VolumeMount, create bool) (engine.Mount, error) {
	s, err := gs.locateVolume(ctx, v, create)
	owner := engine.Owner{UID: s.UID, GID: s.GID}
	if err == nil && s.Foreign && !s.HasOwner {
		owner, err = gs.users.lookUp(ctx, gs.images, imageUser{r.ImageDigest, cmp.Or(r.Guest.User, "user")})
	}
	return engine.Mount{Dir: s.Dir, Sub: s.Sub, Path: v.Path, ReadOnly: v.ReadOnly || s.ReadOnly, Shared: v.Shared, Foreign: s.Foreign, Owner: owner, Retained: s.Retained}, err
}

func (u *imageUsers) lookUp(ctx context.Context, store images, who imageUser) (engine.Owner, error) {
	u.mu.Lock()
	owner, ok := u.known[who]
	u.mu.Unlock()
	if ok {
		return owner, nil
	}
	err := store.Inspect(ctx, who.digest, func(t *tree.Tree) error {
		passwd, _ := t.ReadFile("/etc/passwd", maxPasswdBytes) // a numeric user needs none
		// Root owns the files if the user is unknown, or has IDs outside of a container's range.
		if found, err := user.GetExecUser(who.name, nil, bytes.NewReader(passwd), nil); err == nil {
			owner.UID, owner.GID, _ = types.ParseOwner(fmt.Sprintf("%d:%d", found.Uid, found.Gid))
		}
		return nil
	})
	if err != nil {
		return owner, fmt.Errorf("look up the user %.40q: %w", who.name, err)
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.known == nil || len(u.known) >= maxImageUsers {
		u.known = make(map[imageUser]engine.Owner)
	}
	u.known[who] = owner
	return owner, nil
}
