package mounts

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/lisafs"
)

// A restore looks up each open file once, by name. If the file is gone, the engine puts a substitute into the same directory until the guest
// runs, and the mount server redirects that lookup. The guest then has a deleted file open, as if it had never been paused.

// SubstituteName returns the name of the substitute for a directory entry. token is Dir.Substitutes.
func SubstituteName(token, name string) string {
	return fmt.Sprintf(".resume-%.16x", sha256.Sum256([]byte(token+"/"+name)))
}

// installSubstitutes redirects the lookups of the connections that have a token.
func installSubstitutes(s *lisafs.Server, tokens map[*lisafs.Connection]string, locks *lockTable) {
	handlers := handlersOf(s)
	usual := handlers[lisafs.Walk]
	handlers[lisafs.Walk] = func(c *lisafs.Connection, comm lisafs.Communicator, length uint32) (uint32, error) {
		var req lisafs.WalkReq
		if _, ok := req.CheckedUnmarshal(slices.Clone(comm.PayloadBuf(length))); !ok || tokens[c] == "" || len(req.Path) != 1 {
			return usual(c, comm, length)
		}
		req.Path[0] = SubstituteName(tokens[c], req.Path[0])
		var key inode
		err := inspect(c, req.DirFD, func(dir int, _ *unix.Statx_t) error {
			fd, err := unix.Openat(dir, req.Path[0], unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
			if err == nil {
				key, err = inodeOf(fd)
				_ = unix.Close(fd) // only a path
			}
			return err
		})
		if err != nil {
			return usual(c, comm, length)
		}
		if _, used := locks.substitutes.LoadOrStore(key, nil); used {
			return usual(c, comm, length)
		}
		payload := make([]byte, req.SizeBytes())
		req.MarshalBytes(payload)
		return usual(c, &editedRequest{Communicator: comm, payload: payload}, uint32(len(payload))) //nolint:gosec // one name
	}
	s.SetHandlers(handlers)
}

// isSubstitute reports whether a descriptor refers to a substitute, which no other guest can have locked.
func (t *lockTable) isSubstitute(fd int) bool {
	key, err := inodeOf(fd)
	_, found := t.substitutes.Load(key)
	return err == nil && found
}
