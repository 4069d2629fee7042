// Package fileserver moves the files of one checkpoint between a sentry and the host, in a confined process. It uses reflinks where it can.
//
// servedFile.mu and pipeGate.mu guard the fields below them. No other lock is taken under them.
package fileserver

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/flipcall"
	"gvisor.dev/gvisor/pkg/sentry/state/stateipc"
)

// Limits on a sentry's requests to a file server.
const (
	maxMessage   = 1 << 20 // bytes of one call
	maxCallFiles = 4       // descriptors per call
	maxClients   = 256     // registered client files per served file
	maxClientMap = 1 << 46 // bytes of one such file

	// The limits that the server advertises. A transfer maps consecutive bytes of a served file to up to maxRanges ranges of a client file.
	maxTransfer  = 16 << 20
	maxRanges    = 256
	maxTransfers = 16
)

// fileServer serves the files of one checkpoint to one sentry, over gVisor's stateipc protocol. Unlike gVisor's own server it does not
// trust the sentry. It runs in a separate process that exits afterwards. It uses reflinks instead of copies where it can.
type fileServer struct {
	sock  int
	write bool
	// files are the files that the sentry may open, once each. A nil file discards writes.
	files   map[string]*os.File
	windows flipcall.PacketWindowAllocator

	served []*servedFile // by handle
	wg     sync.WaitGroup
	// spill is the file for reads from a pipe, and out delays writes to a pipe. gone is closed when the sentry has disconnected.
	spill *os.File
	out   pipeGate
	gone  chan struct{}

	shared atomic.Int64 // bytes that were cloned
	errno  atomic.Int64 // the first error of a transfer
}

// servedFile is a file that the sentry has opened.
type servedFile struct {
	server *fileServer
	file   *os.File // nil discards writes
	ep     flipcall.Endpoint
	done   chan struct{} // closed when ep is no longer in use
	offset int64         // of the next write
	piped  bool          // file is a pipe
	in     pipeReader    // used if the pipe is read

	mu      sync.Mutex
	clients []*clientFile // by handle
}

// clientFile is a file of the sentry's memory or disk.
type clientFile struct {
	file    *os.File
	size    uint64
	mapping []byte // nil until needed
	clone   bool   // true until a reflink fails
}

// serve handles calls until the sentry disconnects, and then frees all resources.
func (s *fileServer) serve() error {
	if err := s.windows.Init(); err != nil {
		return fmt.Errorf("create packet windows: %w", err)
	}
	defer s.windows.Destroy()
	s.spill = s.files[SpillFile]
	delete(s.files, SpillFile)
	s.gone, s.out.whole = make(chan struct{}), make(chan struct{})
	for _, f := range s.files {
		if !isPipe(f) {
			s.out.open++
		}
	}
	err := s.handleCalls()
	close(s.gone)
	for _, f := range s.served {
		if f != nil {
			f.ep.Shutdown()
		}
	}
	s.wg.Wait()
	for _, f := range s.served {
		if f != nil {
			f.close()
		}
	}
	return err
}

func (s *fileServer) handleCalls() error {
	r := &callReader{sock: s.sock}
	for {
		raw, fds, err := r.next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		result, passed, err := s.handle(raw, fds)
		for _, fd := range fds {
			_ = unix.Close(fd) // duplicated where it is needed
		}
		if err := reply(s.sock, result, passed, err); err != nil {
			return err
		}
	}
}

// handle executes one call. It returns the result and the descriptor to send with it, or -1.
func (s *fileServer) handle(raw []byte, fds []int) (result any, passed int, err error) {
	var call struct {
		Method string          `json:"method"`
		Arg    json.RawMessage `json:"arg"`
	}
	if err := json.Unmarshal(raw, &call); err != nil {
		return nil, -1, err
	}
	switch call.Method {
	case "AsyncFileServer.Open":
		var req stateipc.OpenRequest
		if err := json.Unmarshal(call.Arg, &req); err != nil {
			return nil, -1, err
		}
		return s.open(req)
	case "AsyncFileServer.RegisterClientFile":
		var req stateipc.RegisterClientFileRequest
		if err := json.Unmarshal(call.Arg, &req); err != nil {
			return nil, -1, err
		}
		handle, err := s.register(&req, fds)
		return &stateipc.RegisterClientFileResponse{Handle: handle}, -1, err
	case "AsyncFileServer.Close":
		var req stateipc.CloseRequest
		if err := json.Unmarshal(call.Arg, &req); err != nil {
			return nil, -1, err
		}
		return &stateipc.CloseResponse{}, -1, s.closeHandle(req.Handle)
	}
	return nil, -1, fmt.Errorf("unknown method %.40q", call.Method)
}

// open starts serving a file.
func (s *fileServer) open(req stateipc.OpenRequest) (*stateipc.OpenResponse, int, error) {
	mode := stateipc.OpenModeRead
	if s.write {
		mode = stateipc.OpenModeWrite
	}
	file, ok := s.files[req.Path]
	if !ok || req.Mode != mode {
		return nil, -1, fmt.Errorf("file %.40q cannot be opened in mode %d", req.Path, req.Mode)
	}
	window, err := s.windows.Allocate(flipcall.PacketWindowLengthForDataCap(windowBytes))
	if err != nil {
		return nil, -1, err
	}
	f := &servedFile{server: s, file: file, done: make(chan struct{}), piped: isPipe(file), in: pipeReader{pipe: file, spill: s.spill}}
	if err := f.ep.Init(flipcall.ServerSide, window); err != nil {
		return nil, -1, err
	}
	delete(s.files, req.Path)
	s.served = append(s.served, f)
	s.wg.Go(f.run)
	return &stateipc.OpenResponse{
		Handle: uint32(len(s.served) - 1), MaxIOBytes: maxTransfer, MaxRanges: maxRanges, MaxParallel: maxTransfers, //nolint:gosec // few
		PacketWindowOffset: window.Offset, PacketWindowLength: window.Length,
	}, window.FD, nil
}

func (s *fileServer) lookup(handle uint32) (*servedFile, error) {
	if uint64(handle) >= uint64(len(s.served)) || s.served[handle] == nil {
		return nil, fmt.Errorf("no file has handle %d", handle)
	}
	return s.served[handle], nil
}

// register adds a file from the sentry as a source or target of transfers.
func (s *fileServer) register(req *stateipc.RegisterClientFileRequest, fds []int) (uint32, error) {
	f, err := s.lookup(req.Handle)
	if err != nil {
		return 0, err
	}
	if len(fds) != 1 || req.Size > maxClientMap || req.Writable == s.write {
		return 0, fmt.Errorf("invalid registration: %d files, %d bytes, writable %t", len(fds), req.Size, req.Writable)
	}
	var st unix.Stat_t
	if err := unix.Fstat(fds[0], &st); err != nil {
		return 0, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG || st.Size < 0 || req.Size > uint64(st.Size) {
		return 0, fmt.Errorf("file has mode %o and %d bytes, expected a regular file of at least %d bytes", st.Mode, st.Size, req.Size)
	}
	dup, err := unix.FcntlInt(uintptr(fds[0]), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	c := &clientFile{file: os.NewFile(uintptr(dup), "client"), size: req.Size, clone: f.sameDevice(st.Dev)}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.clients) >= maxClients {
		_ = c.file.Close() // nothing was written
		return 0, fmt.Errorf("more than %d files", maxClients)
	}
	f.clients = append(f.clients, c)
	return uint32(len(f.clients) - 1), nil //nolint:gosec // few
}

// sameDevice reports whether the served file is on the device, which reflinks require.
func (f *servedFile) sameDevice(dev uint64) bool {
	var st unix.Stat_t
	return f.file != nil && unix.Fstat(int(f.file.Fd()), &st) == nil && st.Dev == dev
}

func (s *fileServer) closeHandle(handle uint32) error {
	f, err := s.lookup(handle)
	if err != nil {
		return err
	}
	f.ep.Shutdown()
	<-f.done
	f.close()
	s.served[handle] = nil
	if f.piped && !s.write && !f.in.released() {
		s.awaitDisconnect() // responding or exiting would let the guest run
	}
	return nil
}

// awaitDisconnect waits until the sentry has disconnected.
func (s *fileServer) awaitDisconnect() {
	fds := []unix.PollFd{{Fd: int32(s.sock), Events: unix.POLLRDHUP}} //nolint:gosec // a descriptor
	for {
		if _, err := unix.Poll(fds, -1); !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// close frees the file's resources. run must have returned.
func (f *servedFile) close() {
	f.ep.Destroy()
	for _, c := range f.clients {
		if c.mapping != nil {
			_ = unix.Munmap(c.mapping) // our own mapping
		}
		_ = c.file.Close() // the sentry has a duplicate
	}
}

// run executes transfers until the sentry finishes or disconnects.
func (f *servedFile) run() {
	defer close(f.done)
	n, err := f.ep.RecvFirst()
	for err == nil {
		answers, last := f.respond(f.ep.Data(), n)
		if last {
			_ = f.ep.SendLast(answers) // fails only if the sentry is gone
			return
		}
		n, err = f.ep.SendRecv(answers)
	}
}

// client returns a registered file, or nil.
func (f *servedFile) client(handle uint32) *clientFile {
	f.mu.Lock()
	defer f.mu.Unlock()
	if uint64(handle) >= uint64(len(f.clients)) {
		return nil
	}
	return f.clients[handle]
}
