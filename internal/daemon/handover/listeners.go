package handover

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/socket"
)

// Files are listening sockets, by the address with which they were opened.
type Files map[string]*os.File

// Close closes and removes all files.
func (fs Files) Close() {
	for address, f := range fs {
		_ = f.Close() // nothing was written
		delete(fs, address)
	}
}

// Listeners are the listening sockets that a daemon inherits and passes on.
type Listeners struct {
	// clients counts the connections of the lasting listeners.
	clients atomic.Int64

	mu        sync.Mutex
	inherited Files
	open      map[string]net.Listener
	lasting   []string
}

// Opener opens a listener on an address.
type Opener func(ctx context.Context, address string) (net.Listener, error)

// Inherit takes ownership of files, which may be nil.
func (ls *Listeners) Inherit(files Files) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.inherited = files
}

// Listen returns the inherited listener of an address, or else opens one.
func (ls *Listeners) Listen(ctx context.Context, address string, open Opener) (l net.Listener, err error) {
	ls.mu.Lock()
	f := ls.inherited[address]
	delete(ls.inherited, address)
	ls.mu.Unlock()
	if f == nil {
		l, err = open(ctx, address)
	} else {
		l, err = net.FileListener(f)
		_ = f.Close() // the listener has a duplicate
	}
	if err == nil {
		ls.mu.Lock()
		defer ls.mu.Unlock()
		ls.open[address] = l
	}
	return l, err
}

// ListenLasting is Listen for a listener whose connections outlast a handover.
func (ls *Listeners) ListenLasting(ctx context.Context, address string, open Opener) (net.Listener, error) {
	l, err := ls.Listen(ctx, address, open)
	if err != nil {
		return nil, err
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.lasting = append(ls.lasting, address)
	closed := make(chan struct{})
	return &lasting{Listener: l, owner: ls, closed: closed, closing: sync.OnceFunc(func() { close(closed) })}, nil
}

// CloseUnused closes the inherited sockets that the daemon has not asked for.
func (ls *Listeners) CloseUnused() {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.inherited.Close()
}

// Own makes the Close of an inherited Unix socket delete its file. Until then, the previous daemon may need the file again.
func (ls *Listeners) Own() {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, l := range ls.open {
		if u, ok := l.(*net.UnixListener); ok {
			u.SetUnlinkOnClose(true)
		}
	}
}

// Files returns duplicates of the open listeners, which queue connections for as long as any process has one.
func (ls *Listeners) Files() (Files, error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	out := Files{}
	for address, l := range ls.open {
		f, err := duplicate(l)
		if err != nil {
			out.Close()
			return nil, fmt.Errorf("duplicate the listener on %s: %w", address, err)
		}
		out[address] = f
	}
	return out, nil
}

// duplicate avoids the listener's File method. Starting a process with such a file would make the shared socket blocking.
func duplicate(l net.Listener) (*os.File, error) {
	conn, ok := l.(syscall.Conn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	if closed := raw.Control(func(from uintptr) { fd, err = unix.FcntlInt(from, unix.F_DUPFD_CLOEXEC, 0) }); closed != nil || err != nil {
		return nil, errors.Join(closed, err)
	}
	return os.NewFile(uintptr(fd), l.Addr().String()), nil
}

// detach stops accepting on lasting listeners. Their servers keep running.
func (ls *Listeners) detach(addresses ...string) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, address := range addresses {
		if u, ok := ls.open[address].(*net.UnixListener); ok {
			u.SetUnlinkOnClose(false)
		}
		_ = ls.open[address].Close() // it may be closed already
	}
}

// lasting is a listener that counts its connections. After detach, its Accept blocks until Close.
type lasting struct {
	net.Listener
	owner   *Listeners
	closed  chan struct{}
	closing func()
}

// Accept implements net.Listener.
func (l *lasting) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		if errors.Is(err, net.ErrClosed) {
			<-l.closed
		}
		return nil, err
	}
	l.owner.clients.Add(1)
	return socket.OnClose(conn, func() { l.owner.clients.Add(-1) }), nil
}

// Close implements net.Listener.
func (l *lasting) Close() error {
	l.closing()
	if err := l.Listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}
