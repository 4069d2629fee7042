package compat

import (
	"encoding/json"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	linuxcalls "gvisor.dev/gvisor/pkg/sentry/syscalls/linux"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// To pause the kernel, gVisor interrupts each task. A blocked write then returns the count so far, which on Linux takes a signal. Programs
// such as `python3 -u` ignore that count, and would lose the rest. So the task writes the rest before it returns to the program.

// interruptedWrite is the task work that does so.
type interruptedWrite struct {
	// IP and Stack differ from the task's once it has entered a signal handler. The program then gets the short count, as on Linux.
	IP    uintptr `json:"ip"`
	Stack uintptr `json:"stack"`
	FD    uintptr `json:"fd"`
	// Send selects sendto with Flags, in place of write.
	Send    bool                 `json:"send"`
	Flags   uintptr              `json:"flags"`
	Rest    []hostarch.AddrRange `json:"rest"`
	Written uintptr              `json:"written"`
}

// writesKey returns the key of the interrupted writes in a checkpoint. The value is JSON by thread ID, which older sentries can load too.
// They ignore it and save it again, so the key has the number of saves and restores so far.
func writesKey(k *kernel.Kernel) string {
	return fmt.Sprint("cloister.writes.", k.CheckpointGen().Count)
}

func installWrites() {
	buffer := func(_ *kernel.Task, a arch.SyscallArguments) []hostarch.AddrRange {
		return []hostarch.AddrRange{{Start: a[1].Pointer(), End: a[1].Pointer() + a[2].Pointer()}}
	}
	vector := func(t *kernel.Task, a arch.SyscallArguments) []hostarch.AddrRange {
		all, _ := t.CopyInIovecsAsSlice(a[1].Pointer(), int(a[2].Int())) // the call has just read them
		return all
	}
	message := func(t *kernel.Task, a arch.SyscallArguments) []hostarch.AddrRange {
		var m linuxcalls.MessageHeader64
		_, _ = m.CopyIn(t, a[1].Pointer()) // likewise
		return vector(t, arch.SyscallArguments{1: {Value: uintptr(m.Iov)}, 2: {Value: uintptr(m.IovLen)}})
	}
	const noFlags = 0
	WrapNamed(continueWrites(buffer, noFlags), "write")
	WrapNamed(continueWrites(vector, noFlags), "writev")
	WrapNamed(continueWrites(buffer, 3), "sendto") //nolint:mnd // the position of its flags
	WrapNamed(continueWrites(message, 2), "sendmsg")
}

// continueWrites wraps a call that writes the given ranges. flags is the position of that argument in a call for sockets.
func continueWrites(ranges func(*kernel.Task, arch.SyscallArguments) []hostarch.AddrRange, flags int) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			written, control, err := call(t, n, args)
			if err == nil && written > 0 && t.Interrupted() {
				w := &interruptedWrite{
					IP: t.Arch().IP(), Stack: t.Arch().Stack(), FD: args[0].Value, Send: flags > 0, Flags: args[flags].Value &^ unix.MSG_FASTOPEN, Rest: ranges(t, args),
				}
				if w.advance(written); len(w.Rest) > 0 {
					t.RegisterWork(w)
				}
			}
			return written, control, err
		}
	}
}

// advance drops written bytes, and the empty ranges after them.
func (w *interruptedWrite) advance(written uintptr) {
	w.Written += written
	for left := hostarch.Addr(written); len(w.Rest) > 0; w.Rest = w.Rest[1:] {
		if left < w.Rest[0].Length() {
			w.Rest[0].Start += left
			return
		}
		left -= w.Rest[0].Length()
	}
}

// TaskWork implements kernel.TaskWorker. After an error, the program gets the count so far, and the error from its next call.
func (w *interruptedWrite) TaskWork(t *kernel.Task) {
	if t.Arch().IP() != w.IP || t.Arch().Stack() != w.Stack || t.Arch().Return() != w.Written {
		return
	}
	call := linuxcalls.Write
	if w.Send {
		call = linuxcalls.SendTo
	}
	for len(w.Rest) > 0 {
		size := uintptr(w.Rest[0].Length())
		n, _, err := call(t, 0, arch.SyscallArguments{{Value: w.FD}, {Value: uintptr(w.Rest[0].Start)}, {Value: size}, {Value: w.Flags}})
		if err == nil {
			w.advance(n)
			t.Arch().SetReturn(w.Written)
		}
		if err == nil && n == size {
			continue
		}
		if (err == nil || linuxerr.IsRestartError(err) || linuxerr.Equals(linuxerr.EINTR, err)) && t.Interrupted() {
			t.RegisterWork(w)
			t.SetSavedSignalMask(t.SignalMask()) // makes gVisor handle the interrupt before the program runs
		}
		return
	}
}

// WithSavableWrites calls save, which writes a memory checkpoint. Preconditions: the kernel is paused.
func WithSavableWrites(k *kernel.Kernel, save func() error) error {
	writes := map[kernel.ThreadID]*interruptedWrite{}
	for _, t := range k.TaskSet().Root.Tasks() {
		queue := private.TaskWork.Of(t)
		*queue = slices.DeleteFunc(*queue, func(work kernel.TaskWorker) bool {
			w, ours := work.(*interruptedWrite)
			if ours {
				writes[k.TaskSet().Root.IDOfTask(t)] = w
				private.TaskWorkCount.Of(t).Add(-1)
			}
			return ours
		})
	}
	if len(writes) > 0 {
		text, _ := json.Marshal(writes) //nolint:errchkjson // only numbers
		k.AddStateToCheckpoint(writesKey(k), string(text))
		defer takeWrites(k, writesKey(k))
	}
	return save()
}

// RestoreWrites gives the tasks of a checkpoint their interrupted writes. Preconditions: the restored kernel has not started.
func RestoreWrites(k *kernel.Kernel) { takeWrites(k, writesKey(k)) }

func takeWrites(k *kernel.Kernel, key string) {
	var writes map[kernel.ThreadID]*interruptedWrite
	text, _ := k.PopCheckpointState(key).(string)
	_ = json.Unmarshal([]byte(text), &writes) // most checkpoints have none
	for id, w := range writes {
		if t := k.TaskSet().Root.TaskWithID(id); t != nil {
			t.RegisterWork(w)
		}
	}
}
