package container

import (
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"sync"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Each guest has rangeSize user and group IDs. The ranges lie between 2^30 and 2^31, far above those of accounts and of /etc/subuid. The
// host IDs for the large IDs of images follow the last range.
const (
	rangeSize = types.ContainerIDs
	firstID   = 1 << 30
	maxRanges = firstID / (rangeSize + types.MaxLargeIDs)
)

// idRange is the number of a range of IDs.
type idRange int

// base returns the host's ID for the guest's root.
func (r idRange) base() int { return firstID + int(r)*rangeSize }

// idMap returns the IDs of a guest whose image has the given large IDs. It omits invalid ones, which another node may have recorded.
func (r idRange) idMap(large []uint32) []syscall.SysProcIDMap {
	ids, next := []syscall.SysProcIDMap{{ContainerID: 0, HostID: r.base(), Size: rangeSize}}, rangeSize
	for i, id := range large[:min(len(large), types.MaxLargeIDs)] {
		if int(id) >= next && id < math.MaxUint32 {
			ids = append(ids, syscall.SysProcIDMap{ContainerID: int(id), HostID: idRange(maxRanges).base() + int(r)*types.MaxLargeIDs + i, Size: 1})
			next = int(id) + 1
		}
	}
	return ids
}

// idRanges assigns each guest its own range. The zero value is ready for use.
type idRanges struct {
	mu   sync.Mutex
	used map[idRange]bool
	// mappings caches the result of mapping, for which the daemon must fork.
	mappings sync.Map // idRange to *os.File
}

// acquire returns the lowest free range.
func (rs *idRanges) acquire() (idRange, error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for r := range idRange(maxRanges) {
		if !rs.used[r] {
			rs.markLocked(r)
			return r, nil
		}
	}
	return 0, errdefs.Exhaustedf("this node runs %d containers, which is the limit", maxRanges)
}

// reserve marks the range of an adopted guest.
func (rs *idRanges) reserve(r idRange) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.markLocked(r)
}

func (rs *idRanges) markLocked(r idRange) {
	if rs.used == nil {
		rs.used = map[idRange]bool{}
	}
	rs.used[r] = true
}

func (rs *idRanges) release(r idRange) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	delete(rs.used, r)
}

// mapping returns a user namespace for idmapping mounts into a range. No process runs in it. The caller must not close it.
func (rs *idRanges) mapping(r idRange, program string) (*os.File, error) {
	cached, ok := rs.mappings.Load(r)
	if !ok {
		ns, err := newMapping(r, nil, program)
		if err != nil {
			return nil, err
		}
		if cached, ok = rs.mappings.LoadOrStore(r, ns); ok {
			_ = ns.Close() // read-only
		}
	}
	ns, _ := cached.(*os.File) // the map has no other type
	return ns, nil
}

func newMapping(r idRange, large []uint32, program string) (ns *os.File, err error) {
	// The overlay writes as the host's root. Unless that has an ID on the disk, the kernel mounts it read-only.
	hostRoot := uint32(rangeSize)
	for slices.Contains(large, hostRoot) {
		hostRoot++
	}
	ids := append(r.idMap(large), syscall.SysProcIDMap{ContainerID: int(hostRoot), HostID: 0, Size: 1})
	if err := onThread(func() (err error) { ns, err = newUserNamespace(ids, ids, program); return err }); err != nil {
		return nil, fmt.Errorf("create a user namespace: %w", err)
	}
	return ns, nil
}

// newUserNamespace creates the namespace in a child that stops before the first instruction of program.
func newUserNamespace(uids, gids []syscall.SysProcIDMap, program string) (*os.File, error) {
	child, err := os.StartProcess(program, []string{program, "--version"}, &os.ProcAttr{Env: []string{}, Sys: &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWUSER, UidMappings: uids, GidMappings: gids, Ptrace: true,
	}})
	if err != nil {
		return nil, err
	}
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", child.Pid))
	_ = syscall.Kill(child.Pid, syscall.SIGKILL) // it is our child, and not reaped yet
	for {
		var status syscall.WaitStatus
		_, waitErr := syscall.Wait4(child.Pid, &status, 0, nil)
		if !errors.Is(waitErr, syscall.EINTR) && (waitErr != nil || !status.Stopped()) {
			return ns, errors.Join(err, child.Release())
		}
	}
}
