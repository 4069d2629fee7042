package memwatch

import (
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// maxLog limits the bytes that notices add to the guest's kernel log.
const maxLog = 16 << 10

// noticeWriter reports OOM kills to the daemon, and to the guest through its kernel log.
type noticeWriter struct {
	fd int // of the daemon's FIFO

	mu  sync.Mutex
	log []byte
}

// add records a kill. Call it before sending the signal, so that an observer of the exit finds the reason. uptime is in nanoseconds.
func (n *noticeWriter) add(uptime int64, k engine.Killed) {
	text := "System is deadlocked on memory"
	if !k.Exhausted {
		text = fmt.Sprintf("Killed process %d (%s) anon-rss:%dkB, limit:%dkB", k.PID, sentryproto.OneLine([]byte(k.Name)), k.MemoryBytes>>10, k.LimitBytes>>10)
	}
	n.send(uptime, "Out of memory: "+text, sentryproto.Notice{Killed: k})
}

// ReportDisk reports a problem of the guest's disk in the same way as a kill.
func (w *Watch) ReportDisk(k *kernel.Kernel, problem error) {
	w.notices.send(k.MonotonicClock().Now().Nanoseconds(), "Disk: "+problem.Error(), sentryproto.Notice{Disk: problem.Error()})
}

func (n *noticeWriter) send(uptime int64, text string, notice sentryproto.Notice) {
	line := fmt.Sprintf("<3>[%12.6f] %s\n", time.Duration(uptime).Seconds(), text)
	n.mu.Lock()
	n.log = append(n.log, line...)
	n.log = n.log[max(0, len(n.log)-maxLog):]
	n.mu.Unlock()
	if raw, err := json.Marshal(notice); err == nil {
		_, _ = unix.Write(n.fd, append(raw, '\n')) // dropped if the pipe is full
	}
}

// addToLog wraps syslog to append the notices to gVisor's kernel log.
func (n *noticeWriter) addToLog(call kernel.SyscallFn) kernel.SyscallFn {
	const readAll = 3
	return func(t *kernel.Task, no uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		written, control, err := call(t, no, args)
		if err != nil || args[0].Int() != readAll {
			return written, control, err
		}
		n.mu.Lock()
		lines := append([]byte(nil), n.log...)
		n.mu.Unlock()
		room := max(0, int(args[2].Int())-int(written))
		more, err := t.CopyOutBytes(args[1].Pointer()+hostarch.Addr(written), lines[:min(len(lines), room)])
		return written + uintptr(more), control, err
	}
}
