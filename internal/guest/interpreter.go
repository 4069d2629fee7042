package guest

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cloister-dev/cloister/internal/guest/interpreter"
)

// interpreterSocket is the address of an interpreter that the agent started. It leaves the TCP port free for a server of the user.
const interpreterSocket = "/run/cloister-interpreter.sock"

// onDemandInterpreter starts the code interpreter at its first use, and again after it has exited. It is a separate process, so that its
// failures cannot end the sandbox.
type onDemandInterpreter struct {
	mu      sync.Mutex // serializes starts
	running atomic.Bool
}

func (o *onDemandInterpreter) dial(ctx context.Context, r *reaper) (net.Conn, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.running.Swap(true) {
		if err := o.start(r); err != nil {
			o.running.Store(false)
			return nil, err
		}
	}
	return (&net.Dialer{}).DialContext(ctx, "unix", interpreterSocket)
}

// start passes the interpreter a listening socket, on which connections wait until it is ready.
func (o *onDemandInterpreter) start(r *reaper) error {
	_ = os.Remove(interpreterSocket) // left by an earlier process
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: interpreterSocket})
	if err != nil {
		return err
	}
	ln.SetUnlinkOnClose(false)
	socket, err := ln.File()
	if err = errors.Join(err, ln.Close()); err != nil {
		return err
	}
	defer func() { _ = socket.Close() }() // the child has its own
	self, err := os.Executable()
	if err != nil {
		return err
	}
	attr := &syscall.ProcAttr{Files: []uintptr{socket.Fd()}, Sys: &syscall.SysProcAttr{Setsid: true}}
	_, err = r.start(self, []string{agentName, interpreter.Command, interpreter.OnDemand}, attr, func(int, syscall.WaitStatus) { o.running.Store(false) })
	return err
}
