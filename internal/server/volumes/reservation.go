package volumes

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// MountRequest requests a volume mount for a sandbox. Its JSON is part of the stored idempotency hash, so the field names in the tags must not
// change.
type MountRequest struct {
	// Volume is a name or an ID.
	Volume string `json:"Volume"`
	Path   string `json:"Path"`
	// ReadOnly allows other sandboxes to read the volume at the same time.
	ReadOnly bool `json:"ReadOnly,omitempty"`
	// SubPath is the directory of the volume to mount, or empty for all of it.
	SubPath string `json:"SubPath,omitempty"`
}

const (
	// maxMounts limits the volumes of a sandbox.
	maxMounts = 16
	// unknownOutcomeTTL is how long a volume stays reserved after a create with an unknown outcome. By then the node has reported the
	// sandbox.
	unknownOutcomeTTL = 30 * time.Second
)

// use is a lock mode of a volume.
type use int

const (
	reads use = iota
	writes
	// edits is a change through the file API. Any number can run concurrently.
	edits
	// copies reads the files and excludes all writers, even on a shared volume.
	copies
	// exclusive excludes every other use, even on a shared volume.
	exclusive
)

// conflicts reports whether two uses of a volume exclude each other.
func conflicts(shared bool, a, b use) bool {
	switch {
	case a == exclusive || b == exclusive:
		return true
	case a == copies:
		return b != reads && b != copies
	case b == copies:
		return a != reads
	}
	return !shared && (a != b || a == writes)
}

func useOf(readOnly bool) use {
	if readOnly {
		return reads
	}
	return writes
}

// claim is a use of a volume that the sandbox index does not show.
type claim struct {
	volume types.VolumeID
	use    use
	until  time.Time // expiry; zero means until released
	// forSandbox means that the claim is for a sandbox that is being created.
	forSandbox bool
	// node is where that sandbox attaches the volume, or empty until that is decided.
	node types.NodeID
}

// Reservation reserves volumes for a sandbox that is being created. The zero value reserves nothing.
type Reservation struct {
	Mounts []types.VolumeMount
	// Node is the only node that can mount all the volumes, or empty if any node can.
	Node types.NodeID
	// Remote is the name of a volume on network storage, and WrittenHostDir that of a host directory with a writable mount. Either may be empty.
	Remote, WrittenHostDir string
	manager                *Manager
	claims                 []*claim
	// relocatable are the volumes that any node can attach.
	relocatable []types.Volume
}

// Release ends the reservation. err is the result of the create. After a success the index shows the mounts. If the outcome is unknown, the
// reservation lasts for another unknownOutcomeTTL.
func (h *Reservation) Release(err error) {
	if h.manager == nil {
		return
	}
	h.manager.mu.Lock()
	defer h.manager.mu.Unlock()
	for _, c := range h.claims {
		if errors.Is(err, errdefs.ErrOutcomeUnknown) || errors.Is(err, errdefs.ErrUnavailable) && !errors.Is(err, cluster.ErrNotSent) {
			c.until = time.Now().Add(unknownOutcomeTTL)
		} else {
			delete(h.manager.claims, c)
		}
	}
}

// Reserve reserves volumes for a new sandbox.
// Errors: ErrInvalid, ErrNotFound, ErrConflict if a volume is in use or no node can mount all of them, ErrUnavailable if a volume's node is
// unreachable.
func (s *Manager) Reserve(ctx context.Context, wanted []MountRequest) (*Reservation, error) {
	h := &Reservation{}
	if len(wanted) > maxMounts {
		return nil, errdefs.Invalidf("%d volumes: the limit is %d", len(wanted), maxMounts)
	}
	var volumes []types.Volume
	for _, w := range wanted {
		v, m, err := s.resolveMount(ctx, w)
		if err != nil {
			return nil, err
		}
		if err := checkOverlap(h.Mounts, &m); err != nil {
			return nil, err
		}
		if err := s.usable(&v); err != nil {
			return nil, err
		}
		if h.Mounts = append(h.Mounts, m); !slices.ContainsFunc(volumes, hasID(v.ID)) {
			volumes = append(volumes, v)
		}
		if host := v.Driver == types.StorageHost; host && !m.ReadOnly {
			h.WrittenHostDir = v.Name
		} else if !host && !v.NodeLocal() {
			h.Remote = v.Name
		}
	}
	if err := s.acquire(h); err != nil {
		return nil, err
	}
	if err := h.locate(volumes); err != nil {
		h.Release(err)
		return nil, err
	}
	return h, nil
}

// ReserveMounts reserves the mounts of an existing sandbox for a copy of it. Errors: ErrConflict.
func (s *Manager) ReserveMounts(mounts []types.VolumeMount) (*Reservation, error) {
	h := &Reservation{Mounts: mounts}
	return h, s.acquire(h)
}

// checkOverlap rejects files that would be mounted twice, and a mount path inside another one.
func checkOverlap(others []types.VolumeMount, m *types.VolumeMount) error {
	for _, o := range others {
		switch {
		case o.Volume == m.Volume && (o.SubPath == "" || m.SubPath == "" || types.WithinPath(m.SubPath, o.SubPath) || types.WithinPath(o.SubPath, m.SubPath)):
			return errdefs.Invalidf("volume %s is listed twice, at %s and at %s; mount it once, or by separate subpaths", m.Name, o.Path, m.Path)
		case o.Volume == m.Volume && conflicts(m.Shared, useOf(o.ReadOnly), useOf(m.ReadOnly)):
			return errdefs.Invalidf("volume %s is listed twice, at %s and at %s; mount both read-only, or use a shared volume", m.Name, o.Path, m.Path)
		case types.WithinPath(m.Path, o.Path), types.WithinPath(o.Path, m.Path):
			return errdefs.Invalidf("volume %s at %s and volume %s at %s: mount paths must not overlap", o.Name, o.Path, m.Name, m.Path)
		}
	}
	return nil
}

// usable is reachable for a volume that must not be in removal.
func (s *Manager) usable(v *types.Volume) error {
	if v.Removing {
		return errdefs.Conflictf("volume %s is being removed", v.Name)
	}
	return s.reachable(v)
}

// reachable rejects a volume whose node is down or has not reported its sandboxes yet. A partitioned node may still be writing to it.
func (s *Manager) reachable(v *types.Volume) error {
	fleet := s.cluster.Nodes
	switch {
	case v.MultiNode(), !v.NodeLocal() && !fleet.Has(v.Node):
		return nil
	case v.Recoverable() && (!fleet.Has(v.Node) || fleet.IsDown(v.Node)):
		return errdefs.Unavailablef("volume %s is on node %s, which is unreachable; wait for it, or restore the backup of %s on another node with `cloister volume recover %s`",
			v.Name, fleet.NameOf(v.Node), v.CopiedAt.UTC().Format(time.DateTime+" MST"), v.Name)
	case !fleet.Has(v.Node):
		return errdefs.Conflictf("volume %s is lost: its files were on node %s, which has left the cluster", v.Name, v.Node)
	case !fleet.HasReported(v.Node), fleet.IsDown(v.Node):
		err := errdefs.Unavailablef("volume %s is on node %s, which is unreachable; retry when it is back", v.Name, fleet.NameOf(v.Node))
		if !v.NodeLocal() {
			err = errdefs.Unavailablef("%v; if the host is permanently off, `cloister node rm %s` releases the volume", err, fleet.NameOf(v.Node))
		}
		return err
	}
	return nil
}

// awaitUsers waits, after a server start, for the reports of the nodes that may have a volume mounted. Errors: ErrUnavailable.
func awaitUsers(ctx context.Context, cl *cluster.Cluster, v *types.Volume) error {
	if v.MultiNode() {
		return cl.AwaitReports(ctx)
	}
	return cl.AwaitNode(ctx, v.Node)
}

// acquire claims all volumes of a reservation, or none.
func (s *Manager) acquire(h *Reservation) error {
	if len(h.Mounts) == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	used := s.users()
	for _, m := range h.Mounts {
		c := &claim{volume: m.Volume, use: useOf(m.ReadOnly), forSandbox: true}
		if err := s.checkFree(&m, c.use, used[m.Volume], now); err != nil {
			return err
		}
		h.claims = append(h.claims, c)
	}
	h.manager = s
	for _, c := range h.claims {
		s.claims[c] = struct{}{}
	}
	return nil
}

// lock claims a volume for a use other than a mount, until release. It ignores the given paused sandboxes. Errors: ErrConflict if the
// volume is in use.
func (s *Manager) lock(v *types.Volume, want use, still ...types.Sandbox) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := types.VolumeMount{Volume: v.ID, Name: v.Name, Shared: v.Shared}
	users := slices.DeleteFunc(s.users()[v.ID], func(u User) bool {
		return slices.ContainsFunc(still, func(b types.Sandbox) bool { return b.ID == u.Sandbox })
	})
	if err := s.checkFree(&m, want, users, time.Now()); err != nil {
		return nil, err
	}
	return s.claim(v.ID, want), nil
}

// claim records a use that has passed checkFree. It requires mu.
func (s *Manager) claim(id types.VolumeID, want use) (release func()) {
	c := &claim{volume: id, use: want}
	s.claims[c] = struct{}{}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.claims, c)
	}
}

// checkFree rejects a use that conflicts with a current one. It requires mu.
func (s *Manager) checkFree(m *types.VolumeMount, want use, users []User, now time.Time) error {
	for _, u := range users {
		if !conflicts(m.Shared, useOf(u.ReadOnly), want) {
			continue
		}
		return errInUse(m.Name, "sandbox "+string(u.Sandbox), want)
	}
	for c := range s.claims {
		switch {
		case !c.until.IsZero() && now.After(c.until):
			delete(s.claims, c)
		case c.volume != m.Volume || !conflicts(m.Shared, c.use, want):
		case !c.until.IsZero():
			return errdefs.Conflictf("volume %s may be mounted by a sandbox whose node did not respond; retry in %v", m.Name, unknownOutcomeTTL)
		case c.forSandbox:
			return errInUse(m.Name, "another sandbox that is being created", want)
		default:
			return errdefs.Conflictf("volume %s is in use by another request; retry shortly", m.Name)
		}
	}
	return nil
}

// errInUse returns the error for a mounted volume, with advice that fits the intended use.
func errInUse(volume, by string, want use) error {
	switch want {
	case exclusive:
		return errdefs.Conflictf("volume %s is mounted by %s; kill that sandbox first", volume, by)
	case edits:
		return errdefs.Conflictf("volume %s is mounted by %s; change the files from that sandbox, or kill it first", volume, by)
	case copies:
		return errdefs.Conflictf("volume %s is mounted by %s, which may write to it; pause or kill that sandbox first", volume, by)
	case reads, writes:
	}
	return errdefs.Conflictf("volume %s is mounted by %s and allows one writer or several readers; "+
		"kill that sandbox, mount the volume read-only everywhere, or use a shared volume", volume, by)
}

// User is a sandbox that has a volume mounted.
type User struct {
	Sandbox  types.SandboxID
	ReadOnly bool
	// Paused means that the sandbox is not accessing the volume now.
	Paused bool
}

// users returns the sandboxes that mount each volume, including those on unreachable nodes.
func (s *Manager) users() map[types.VolumeID][]User {
	out := make(map[types.VolumeID][]User)
	first, _ := cluster.Bounds()
	s.cluster.Index.Scan(false, first, func(e *cluster.Entry) bool {
		if len(e.Sandbox.Volumes) > 0 && (!e.Sandbox.State.Ended() || cluster.IsLostWithNode(e)) {
			for _, m := range e.Sandbox.Volumes {
				if all := out[m.Volume]; len(all) > 0 && all[len(all)-1].Sandbox == e.Sandbox.ID { // another subpath
					all[len(all)-1].ReadOnly = all[len(all)-1].ReadOnly && m.ReadOnly
					continue
				}
				out[m.Volume] = append(out[m.Volume], User{Sandbox: e.Sandbox.ID, ReadOnly: m.ReadOnly, Paused: e.Sandbox.State == types.StatePaused})
			}
		}
		return true
	})
	return out
}
