package container

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Each guest has rangeSize user and group IDs. The ranges lie between 2^30 and 2^31, far above those of accounts and of /etc/subuid.
const (
	rangeSize = 1 << 17
	firstID   = 1 << 30
	maxRanges = firstID / rangeSize
)

// idRange is the number of a range of IDs.
type idRange int

// base returns the host's ID for the guest's root.
func (r idRange) base() int { return firstID + int(r)*rangeSize }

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
		var ns *os.File
		if err := onThread(func() (err error) { ns, err = newMapping(r, program); return err }); err != nil {
			return nil, fmt.Errorf("create a user namespace: %w", err)
		}
		if cached, ok = rs.mappings.LoadOrStore(r, ns); ok {
			_ = ns.Close() // read-only
		}
	}
	ns, _ := cached.(*os.File) // the map has no other type
	return ns, nil
}

func newMapping(r idRange, program string) (*os.File, error) {
	// The overlay writes as the host's root. Unless that has an ID on the disk, the kernel mounts it read-only.
	ids := []syscall.SysProcIDMap{{ContainerID: 0, HostID: r.base(), Size: rangeSize}, {ContainerID: rangeSize, HostID: 0, Size: 1}}
	return newUserNamespace(ids, ids, program)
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
