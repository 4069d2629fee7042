// Package ldisc is the line discipline of a pseudoterminal, as termios(3) describes it and Linux implements it.
//
// Input passes from the master to the replica, and output the other way. The package neither blocks nor locks, and knows no processes.
package ldisc

import (
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
)

const (
	// window is the size of Linux's read buffer, and so the length of the longest line.
	window = 4095
	// backlog limits the output, and the input that waits for space in the read buffer. Beyond it, a writer has to wait.
	backlog = 64 << 10
	// lineEnd marks the last character of a line. On its own, it is an end of file.
	lineEnd = 1 << 8
)

// Discipline is the state between the two ends of a terminal.
type Discipline struct {
	termios linux.KernelTermios

	waiting  []byte   // unprocessed input
	input    []uint16 // processed input
	complete int      // the length of the complete lines in input
	literal  bool     // the last character was VLNEXT
	erasing  bool     // ECHOPRT has printed its backslash

	output     []byte
	echoes     []byte // echo that is not yet part of output
	column     int
	lineColumn int  // the column in which the current line of input started
	stopped    bool // output is stopped
	suspended  bool // tcflow has stopped it, so no key restarts it
	inputOff   bool // tcflow has stopped the master's writes

	packet bool
	status byte // unread TIOCPKT bits

	effects Effects `state:"nosave"`
}

// Effects are what the caller has to do after an operation.
type Effects struct {
	// Signals are for the foreground process group.
	Signals linux.SignalSet
	// The others name the readers and writers that may be able to continue.
	Input, Output, InputSpace, OutputSpace, Status bool
}

// New returns a discipline with Linux's default settings.
func New() *Discipline { return &Discipline{termios: linux.DefaultReplicaTermios} }

// TakeEffects returns the effects since its last call.
func (d *Discipline) TakeEffects() (e Effects) {
	e, d.effects = d.effects, Effects{}
	return e
}

// Termios returns the settings.
func (d *Discipline) Termios() linux.KernelTermios { return d.termios }

// SetTermios changes the settings. Unread input survives a change of mode, but loses its division into lines.
func (d *Discipline) SetTermios(t linux.KernelTermios) {
	old, oldFlow := d.termios, d.standardFlow()
	t.ControlFlags = t.ControlFlags&^(linux.CSIZE|linux.PARENB) | linux.CS8 | linux.CREAD
	t.OutputSpeed = baudRate(t.ControlFlags&unix.CBAUD, t.OutputSpeed)
	if code := t.ControlFlags >> unix.IBSHIFT & unix.CBAUD; code != 0 {
		t.InputSpeed = baudRate(code, t.InputSpeed)
	} else {
		t.InputSpeed = t.OutputSpeed
	}
	d.termios = t
	if (old.LocalFlags^t.LocalFlags)&(linux.ICANON|linux.EXTPROC) != 0 {
		d.joinLines()
	}
	if old.IEnabled(linux.IXON) && !t.IEnabled(linux.IXON) {
		d.start()
	}
	switch flow := d.standardFlow(); {
	case flow && !oldFlow:
		d.report(unix.TIOCPKT_DOSTOP, unix.TIOCPKT_NOSTOP)
	case oldFlow && !flow:
		d.report(unix.TIOCPKT_NOSTOP, unix.TIOCPKT_DOSTOP)
	}
	if (old.LocalFlags|t.LocalFlags)&linux.EXTPROC != 0 {
		d.report(unix.TIOCPKT_IOCTL, 0)
	}
	d.effects.Input = true
	d.refill()
}

// baudRate translates a constant such as B9600. BOTHER stands for other.
func baudRate(code, other uint32) uint32 {
	low := [16]uint32{0, 50, 75, 110, 134, 150, 200, 300, 600, 1200, 1800, 2400, 4800, 9600, 19200, 38400}
	high := [16]uint32{other, 57600, 115200, 230400, 460800, 5e5, 576000, 921600, 1e6, 1152000, 15e5, 2e6, 25e5, 3e6, 35e5, 4e6}
	if code&unix.CBAUDEX != 0 {
		return high[code%16]
	}
	return low[code%16]
}

func (d *Discipline) joinLines() {
	for i := range d.input {
		d.input[i] &^= lineEnd
	}
	d.complete, d.literal, d.erasing = 0, false, false
	if d.Canonical() && len(d.input) > 0 {
		d.complete = len(d.input)
		d.input[d.complete-1] |= lineEnd
	}
}

// Canonical reports whether input is read in lines.
func (d *Discipline) Canonical() bool { return d.local(linux.ICANON) && !d.local(linux.EXTPROC) }

func (d *Discipline) local(flags uint32) bool { return d.termios.LEnabled(flags) }

// is reports whether c is the control character with the given index. 0 disables a control character.
func (d *Discipline) is(c byte, index int) bool {
	return c != 0 && c == d.termios.ControlCharacters[index]
}

// standardFlow reports whether Ctrl-S and Ctrl-Q control the output.
func (d *Discipline) standardFlow() bool {
	return d.termios.IEnabled(linux.IXON) && d.is('S'^caret, linux.VSTOP) && d.is('Q'^caret, linux.VSTART)
}

// Packet reports whether the master reads in packet mode.
func (d *Discipline) Packet() bool { return d.packet }

// SetPacket turns packet mode on or off.
func (d *Discipline) SetPacket(on bool) {
	if on != d.packet {
		d.packet, d.status = on, 0
	}
}

// HasStatus reports whether the master's next read returns a status byte.
func (d *Discipline) HasStatus() bool { return d.status != 0 }

func (d *Discipline) report(status, opposite byte) {
	if d.packet {
		d.status = d.status&^opposite | status
		d.effects.Status = true
	}
}

// drop removes the first n elements of a queue, and releases the memory of an empty one.
func drop[T any](queue []T, n int) []T {
	if n == len(queue) {
		return nil
	}
	return queue[n:]
}
