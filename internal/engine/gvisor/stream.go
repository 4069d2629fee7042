package gvisor

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/sentry/state/checkpointfiles"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/fileserver"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// A stream carries a memory checkpoint from one sentry to another. It consists of the manifest's length (4 bytes, big-endian), the
// manifest, the small files, and the guest's pages up to EOF. The sentry writes its pages to a file server, which passes them to the daemon
// through a pipe. On the receiving side they take the reverse path, so no pages file is written.

const (
	// maxStreamed limits each file of a stream other than the pages, in bytes.
	maxStreamed = 4 << 30
	// loadTick is the interval for polling whether a sentry has loaded its state.
	loadTick = time.Millisecond
)

// streamedFiles returns the files that precede the pages.
func streamedFiles() []string {
	return []string{checkpointfiles.StateFileName, checkpointfiles.PagesMetadataFileName}
}

// newMemfd creates a memfd.
func newMemfd(name string) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create memfd: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// newHeadFiles creates memfds for the files that precede the pages.
func newHeadFiles() (map[string]*os.File, error) {
	files := map[string]*os.File{}
	for _, name := range streamedFiles() {
		f, err := newMemfd(name)
		if err != nil {
			closeFiles(files)
			return nil, err
		}
		files[name] = f
	}
	return files, nil
}

func closeFiles(files map[string]*os.File) { closefds.All(slices.Collect(maps.Values(files))) }

// stream saves the guest into spec.Stream.
func (s *saveOp) stream(ctx context.Context) (engine.Saved, error) {
	if s.spec.Kind != engine.SaveMemory {
		return engine.Saved{}, errdefs.Unsupportedf("only memory checkpoints can be streamed: got kind %q", s.spec.Kind)
	}
	if s.spec.Hold {
		if err := s.e.freeze(ctx, s.g); err != nil {
			return engine.Saved{}, err
		}
		defer s.e.cgroups.Prioritize(s.g.id, engine.GuestStopped)()
	}
	if len(s.mounts) > 0 {
		_ = s.e.call(ctx, s.g, mounts.CallOpenFiles, &s.openFiles) // a sentry of 0.2 does not know the call
	}
	if err := s.keepBases(ctx); err != nil {
		return engine.Saved{}, err
	}
	files, err := newHeadFiles()
	if err != nil {
		return engine.Saved{}, err
	}
	defer closeFiles(files)
	pages, in, err := fileserver.NewPipe()
	if err != nil {
		return engine.Saved{}, err
	}
	defer func() { _ = pages.Close() }() // read-only
	files[checkpointfiles.PagesFileName] = in
	server, err := fileserver.Receive(ctx, s.fileServerProgram(), files)
	_ = in.Close() // the server has a duplicate
	delete(files, checkpointfiles.PagesFileName)
	if err != nil {
		return engine.Saved{}, err
	}
	var saved engine.Saved
	sent := make(chan error, 1)
	go func() {
		saved, err = s.send(files, pages)
		if err != nil {
			_ = pages.Close() // aborts the save
		}
		sent <- err
	}()
	s.served = true
	askErr := s.callSave(ctx, []*os.File{server.Sock})
	_, serverErr := server.Wait()
	if sendErr := <-sent; sendErr != nil { // the other errors are consequences
		return engine.Saved{}, fmt.Errorf("send: %w", sendErr)
	}
	return saved, errors.Join(askErr, serverErr)
}

// send writes the stream. The other files are complete once the first page arrives.
func (s *saveOp) send(files map[string]*os.File, pages *os.File) (engine.Saved, error) {
	buf := make([]byte, fileserver.PipeBytes)
	n, err := pages.Read(buf)
	if err != nil && !errors.Is(err, io.EOF) {
		return engine.Saved{}, err
	}
	saved, err := s.sendHead(files)
	if err != nil {
		return engine.Saved{}, err
	}
	if _, err := s.spec.Stream.Write(buf[:n]); err != nil {
		return engine.Saved{}, err
	}
	rest, err := io.CopyBuffer(onlyWriter{s.spec.Stream}, onlyReader{pages}, buf)
	saved.MemoryBytes = int64(n) + rest
	saved.Bytes += saved.MemoryBytes
	return saved, err
}

// onlyWriter and onlyReader hide ReadFrom and WriteTo, which would copy in smaller chunks.
type (
	onlyWriter struct{ io.Writer }
	onlyReader struct{ io.Reader }
)

// sendHead writes the manifest and the files that precede the pages.
func (s *saveOp) sendHead(files map[string]*os.File) (saved engine.Saved, err error) {
	m := manifest{
		Format: manifestFormat, Engine: engineName, Version: s.g.version(), Arch: runtime.GOARCH, KVM: s.g.rec.KVM,
		Kind: s.spec.Kind, Limits: s.g.rec.Limits, Hostname: s.g.rec.Hostname, DiskBytes: s.g.diskBytes(), Mounts: s.mounts,
		Files: map[string]savedFile{checkpointfiles.PagesFileName: {}}, Omitted: s.table, OpenFiles: s.openFiles,
	}
	for name, f := range files {
		info, err := f.Stat()
		if err != nil {
			return saved, err
		}
		m.Files[name] = savedFile{Bytes: info.Size()}
		saved.Bytes += info.Size()
	}
	raw, err := json.Marshal(m)
	if err != nil {
		return saved, err
	}
	for (4+int64(len(raw))+saved.Bytes)%fileserver.CloneAlign != 0 { // aligned pages can be matched with the blocks of a checkpoint
		raw = append(raw, ' ')
	}
	if _, err := s.spec.Stream.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(raw))), raw...)); err != nil { //nolint:gosec // small
		return saved, err
	}
	for _, name := range streamedFiles() {
		if _, err := io.Copy(s.spec.Stream, io.NewSectionReader(files[name], 0, m.Files[name].Bytes)); err != nil {
			return saved, err
		}
	}
	return saved, nil
}

// streamReceiver is the receiving side of a stream.
type streamReceiver struct {
	from io.Reader
	// files are for the file server, and include the read end of the pages' pipe. take transfers their ownership.
	files   map[string]*os.File
	pages   *os.File
	sizes   map[string]savedFile // from the manifest
	kvm     bool                 // from the manifest
	omitted bases.Table          // from the manifest
}

// receiveHead reads the manifest and the files that precede the pages. version is that of the sentry that will load them.
func (in *streamReceiver) receiveHead(spec *engine.Spec, version string, allowKVM bool) error {
	var length [4]byte
	if _, err := io.ReadFull(in.from, length[:]); err != nil {
		return streamError(err)
	}
	n := binary.BigEndian.Uint32(length[:])
	if n > maxManifest {
		return errdefs.Invalidf("stream manifest of %d bytes exceeds the limit of %d", n, maxManifest)
	}
	raw := make([]byte, n)
	if _, err := io.ReadFull(in.from, raw); err != nil {
		return streamError(err)
	}
	m, err := parseManifest(raw)
	switch {
	case err != nil:
		return fmt.Errorf("stream: %w", err)
	case m.Version != version:
		return errdefs.Unsupportedf("stream is from gVisor %.80s, expected %s", m.Version, version)
	case m.KVM && !allowKVM:
		return errdefs.Unsupportedf("the sandbox runs on gVisor's KVM platform, and this node lacks the setting gvisor-kvm")
	case m.Kind != engine.SaveMemory || m.Limits != spec.Limits:
		return errdefs.Invalidf("stream of kind %q with limits %+v cannot be restored with %+v", m.Kind, m.Limits, spec.Limits)
	}
	late, err := engine.LateMounts(m.Mounts, spec.Mounts)
	if err == nil && len(late) > 0 {
		err = errdefs.Invalidf("the guest has no directory mounted at %s", late[0].Path)
	}
	if err == nil {
		err = checkOpenFiles(spec, m.OpenFiles)
	}
	if err != nil {
		return fmt.Errorf("stream: %w", err)
	}
	in.sizes, in.kvm, in.omitted = m.Files, m.KVM, m.Omitted
	for _, name := range streamedFiles() {
		size := m.Files[name].Bytes
		if size > maxStreamed {
			return errdefs.Invalidf("stream has %d bytes of %s, but the limit is %d", size, name, int64(maxStreamed))
		}
		if _, err := io.CopyN(in.files[name], in.from, size); err != nil {
			return streamError(err)
		}
	}
	return nil
}

// streamError wraps a read error or a premature EOF in ErrUnavailable.
func streamError(err error) error {
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("%w: the stream was interrupted: %w", errdefs.ErrUnavailable, err)
}

// openReceiver creates the files and the pipe that carry a stream to the sentry.
func (s *startOp) openReceiver() error {
	files, err := newHeadFiles()
	if err != nil {
		return err
	}
	in := &streamReceiver{from: s.spec.Stream, files: files}
	s.receiver = in
	if files[fileserver.SpillFile], err = os.OpenFile(s.spec.ScratchDir, os.O_RDWR|unix.O_TMPFILE, fileMode); err != nil {
		delete(files, fileserver.SpillFile)
		return fmt.Errorf("create spill file: %w", err)
	}
	files[checkpointfiles.PagesFileName], in.pages, err = fileserver.NewPipe()
	if err != nil {
		delete(files, checkpointfiles.PagesFileName)
	}
	return err
}

// take transfers ownership of the files to the caller.
func (in *streamReceiver) take() map[string]*os.File {
	files := in.files
	in.files = nil
	return files
}

// close closes the remaining files.
func (in *streamReceiver) close() {
	closeFiles(in.take())
	if in.pages != nil {
		_ = in.pages.Close() // already closed after a success
	}
}

// feed passes the pages to the sentry as they arrive. The guest cannot run until the pipe ends with fileserver.RunMarker, so with Hold it is frozen
// before that. If the daemon dies first, the sentry waits until it is killed.
func (s *startOp) feed(ctx context.Context) error {
	switch _, err := io.CopyBuffer(onlyWriter{s.receiver.pages}, onlyReader{s.receiver.from}, make([]byte, fileserver.PipeBytes)); {
	case errors.Is(err, unix.EPIPE):
		return errdefs.Unavailablef("the guest was not loaded, possibly for lack of disk space or memory: %v", err)
	case err != nil:
		return streamError(err)
	}
	if s.spec.Hold {
		if err := s.hold(ctx); err != nil {
			return err
		}
	}
	if _, err := io.WriteString(s.receiver.pages, fileserver.RunMarker); err != nil {
		return err
	}
	return s.receiver.pages.Close()
}

// hold freezes a guest once it is loaded and before it runs.
func (s *startOp) hold(ctx context.Context) error {
	g := &guest{id: s.spec.ID, bundle: s.bundle}
	tick := time.NewTicker(loadTick)
	defer tick.Stop()
	for {
		var stacks string
		if err := s.e.call(ctx, g, sentryapi.DebugStacks, &stacks); err != nil {
			return err
		}
		if isLoaded(stacks) {
			return s.e.freeze(ctx, g)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// isLoaded reports whether a sentry's stack dump shows that the kernel is restored and only the pages are pending.
func isLoaded(stacks string) bool {
	for goroutine := range strings.SplitSeq(stacks, "\n\n") {
		if strings.Contains(goroutine, "kernel.(*AsyncMFLoader).Wait(") && strings.Contains(goroutine, "boot.(*restorer).restore(") {
			return true
		}
	}
	return false
}

// startFeed starts feed in the background, if the start has a stream. The returned context is canceled if feed fails. done takes the start's
// error, waits for feed and returns the combined result.
func (s *startOp) startFeed(ctx context.Context) (inner context.Context, done func(error) error) {
	if s.receiver == nil {
		return ctx, func(err error) error { return err }
	}
	ctx, cancel := context.WithCancelCause(ctx)
	fed := make(chan error, 1)
	go func() {
		err := s.feed(ctx)
		if err != nil {
			cancel(err)
		}
		fed <- err
	}()
	return ctx, func(err error) error {
		if err != nil {
			cause := context.Cause(ctx)
			cancel(err)
			s.receiver.close()
			if s.files != nil {
				_ = s.files.OS().Kill() // unblocks feed
			}
			<-fed
			return cmp.Or(cause, err)
		}
		return <-fed
	}
}
