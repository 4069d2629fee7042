// Package jobs applies Linux's rules of job control: what happens to background and orphaned process groups, and to a session whose leader
// exits.
//
// It runs inside a sentry and has no state. Its functions take the kernel's locks, so callers must hold none of them.
package jobs

import (
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/seccheck"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
)

// Install applies the rules. Call it before the kernel is created.
func Install() {
	compat.WrapNamed(withoutOrphanCount(false), "setsid")
	compat.WrapNamed(withoutOrphanCount(true), "setpgid")
	compat.WrapNamed(spareOrphan(0), "kill", "tkill")
	compat.WrapNamed(spareOrphan(1), "tgkill")
	compat.WrapNamed(spareOrphanedGroup, "kill")
	seccheck.Global.AppendSink(exits{}, []seccheck.PointReq{{Pt: seccheck.PointTaskExit}})
}

// ForegroundID returns the ID of a terminal's foreground process group in a namespace, or 0.
func ForegroundID(tty *kernel.TTY, ns *kernel.PIDNamespace) kernel.ProcessGroupID {
	leader, group := tty.ThreadGroup(), foregroundOf(tty)
	if leader == nil || group == nil || group.Originator().PIDNamespace() != ns {
		return ns.IDOfProcessGroup(group)
	}
	id, _ := leader.ForegroundProcessGroupID(tty) // unlike the namespace, this knows a group whose members have exited
	return id
}

func foregroundOf(tty *kernel.TTY) *kernel.ProcessGroup {
	leader := tty.ThreadGroup()
	if leader == nil {
		return nil
	}
	group, _ := leader.ForegroundProcessGroup(tty) // nil if the leader has just lost the terminal
	return group
}

// Signal sends a signal to a terminal's foreground process group.
func Signal(tty *kernel.TTY, sig linux.Signal) {
	group := foregroundOf(tty)
	if group == nil {
		return
	}
	spare := stops(sig) && orphaned(group)
	for _, p := range members(group) {
		if !spare || handles(p, sig) || blocks(p.Leader(), sig) {
			_ = p.SendSignal(kernel.SignalInfoPriv(sig)) // it may have exited
		}
	}
}

// HangUp notifies the leader of a terminal's session. The foreground process group is notified when the leader exits.
func HangUp(tty *kernel.TTY) {
	if leader := tty.ThreadGroup(); leader != nil {
		hangUp(leader.SendSignal)
	}
}

func hangUp(send func(*linux.SignalInfo) error) {
	_ = send(kernel.SignalInfoPriv(linux.SIGHUP)) // the recipient may have exited
	_ = send(kernel.SignalInfoPriv(linux.SIGCONT))
}

// CheckAccess stops a background job that uses its terminal. sig is SIGTTIN for a read, and otherwise SIGTTOU.
func CheckAccess(t *kernel.Task, tty *kernel.TTY, sig linux.Signal) error {
	p := t.ThreadGroup()
	group := p.ProcessGroup()
	if foreground, _ := p.ForegroundProcessGroup(tty); foreground == nil || foreground == group { // nil for another session's terminal
		return nil
	}
	immune := blocks(t, sig) || p.SignalHandlers().IsIgnored(sig)
	if immune && sig == linux.SIGTTOU {
		return nil
	}
	if immune || orphaned(group) {
		return linuxerr.EIO
	}
	_ = group.SendSignal(kernel.SignalInfoPriv(sig)) // it reaches at least the caller
	return linuxerr.ERESTARTSYS
}

// stops reports whether sig is a stop signal of job control. Those do not stop an orphaned group, which no shell would continue.
func stops(sig linux.Signal) bool {
	return sig == linux.SIGTSTP || sig == linux.SIGTTIN || sig == linux.SIGTTOU
}

func handles(p *kernel.ThreadGroup, sig linux.Signal) bool {
	_, caught := p.IgnoredAndCaughtSignals()
	return caught&linux.SignalSetOf(sig) != 0
}

func blocks(t *kernel.Task, sig linux.Signal) bool { return t.SignalMask()&linux.SignalSetOf(sig) != 0 }

// spareOrphan turns a signal that would stop a member of an orphaned group into signal 0. The argument at index target names the recipient,
// and the next one the signal.
func spareOrphan(target int) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			if sig := linux.Signal(args[target+1].Int()); stops(sig) {
				to := t.PIDNamespace().TaskWithID(kernel.ThreadID(args[target].Int()))
				// A blocked signal may be meant for sigwait. But a program that suspends itself unblocks it next.
				if to != nil && !handles(to.ThreadGroup(), sig) && (to == t || !blocks(to, sig)) && orphaned(to.ThreadGroup().ProcessGroup()) {
					args[target+1].Value = 0
				}
			}
			return call(t, n, args)
		}
	}
}

// spareOrphanedGroup sends a stop signal for an orphaned group to each member, so that spareOrphan applies.
func spareOrphanedGroup(kill kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		var group *kernel.ProcessGroup
		switch id := args[0].Int(); {
		case !stops(linux.Signal(args[1].Int())):
		case id == 0:
			group = t.ThreadGroup().ProcessGroup()
		case id < -1:
			group = t.PIDNamespace().ProcessGroupWithID(kernel.ProcessGroupID(-id))
		}
		if group == nil || !orphaned(group) {
			return kill(t, n, args)
		}
		result := error(linuxerr.ESRCH)
		for _, p := range members(group) {
			if id := t.PIDNamespace().IDOfThreadGroup(p); id > 0 {
				args[0].Value = uintptr(id)
				if _, _, err := kill(t, n, args); result != nil {
					result = err
				}
			}
		}
		return 0, nil, result
	}
}
