package mounts

import (
	"slices"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/lisafs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// gVisor loads a checkpoint only if it can reopen every file that the guest had open, and recreate those that were deleted. To load a guest that will
// never run, a stand-in server reports success for all of that and touches no file. Only sentries of types.FirstGVisor use it, see loadHook.

// standInFD is the number of all files of a stand-in server. No real file has it.
const standInFD lisafs.FDID = 1 << 31

// handlersOf returns a copy of a server's handlers, which gVisor does not export.
func handlersOf(s *lisafs.Server) []lisafs.RPCHandler {
	return slices.Clone(*private.ServerHandlers.Of(s))
}

type response interface {
	SizeBytes() int
	MarshalBytes(dst []byte) []byte
}

func respond(comm lisafs.Communicator, r response) uint32 {
	length := uint32(r.SizeBytes()) //nolint:gosec // a short message
	r.MarshalBytes(comm.PayloadBuf(length))
	return length
}

// installStandIn makes a server a stand-in.
func installStandIn(s *lisafs.Server) {
	handlers, file := handlersOf(s), lisafs.Inode{ControlFD: standInFD}
	for message, r := range map[lisafs.MID]response{
		lisafs.Walk:         &lisafs.WalkResp{Status: lisafs.WalkSuccess, Inodes: []lisafs.Inode{file}},
		lisafs.OpenAt:       &lisafs.OpenAtResp{OpenFD: standInFD},
		lisafs.OpenCreateAt: &lisafs.OpenCreateAtResp{Child: file, NewFD: standInFD},
		lisafs.MkdirAt:      &lisafs.MkdirAtResp{ChildDir: file},
		lisafs.UnlinkAt:     &lisafs.UnlinkAtResp{},
	} {
		handlers[message] = func(_ *lisafs.Connection, comm lisafs.Communicator, _ uint32) (uint32, error) {
			return respond(comm, r), nil
		}
	}
	handlers[lisafs.PWrite] = func(_ *lisafs.Connection, comm lisafs.Communicator, length uint32) (uint32, error) {
		var req lisafs.PWriteReq
		if _, ok := req.CheckedUnmarshal(comm.PayloadBuf(length)); !ok {
			return 0, unix.EIO
		}
		return respond(comm, &lisafs.PWriteResp{Count: uint64(req.NumBytes)}), nil
	}
	s.SetHandlers(handlers)
}
