package ldisc

import (
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
)

// InputSpace returns how many bytes WriteInput accepts.
func (d *Discipline) InputSpace() int {
	if d.inputOff {
		return 0
	}
	return backlog - len(d.waiting)
}

// WriteInput processes what the user has typed, and returns the number of bytes that it has accepted.
func (d *Discipline) WriteInput(p []byte) int {
	p = p[:min(len(p), d.InputSpace())]
	for _, c := range p {
		if len(d.waiting) == 0 && d.canReceive() {
			d.receive(c, false)
			continue
		}
		d.controlFlow(c, false) // a program that is blocked in a write would never make space for Ctrl-Q
		d.waiting = append(d.waiting, c)
	}
	d.commitEchoes()
	return len(p)
}

// canReceive is true for an overlong line too, so that the user can still edit and end it.
func (d *Discipline) canReceive() bool {
	return len(d.input) < window || d.Canonical() && d.complete == 0
}

// refill processes waiting input.
func (d *Discipline) refill() {
	for len(d.waiting) > 0 && d.canReceive() {
		d.receive(d.waiting[0], true)
		d.waiting = drop(d.waiting, 1)
		d.effects.InputSpace = true
	}
	d.commitEchoes()
}

func (d *Discipline) receive(c byte, waited bool) {
	d.input = d.input[:min(len(d.input), window)]
	if d.termios.IEnabled(linux.ISTRIP) {
		c &= 0x7f
	}
	if d.termios.IEnabled(linux.IUCLC) && d.local(linux.IEXTEN) && 'A' <= c && c <= 'Z' {
		c += 'a' - 'A'
	}
	switch {
	case d.local(linux.EXTPROC):
		d.store(c)
	case d.literal:
		d.literal = false
		d.insert(c)
	case d.controlFlow(c, waited), d.interrupt(c):
	default:
		d.receiveText(c)
	}
}

// controlFlow reports whether c starts or stops the output, and does that unless it is done already.
func (d *Discipline) controlFlow(c byte, done bool) bool {
	if !d.termios.IEnabled(linux.IXON) || !d.is(c, linux.VSTART) && !d.is(c, linux.VSTOP) {
		return false
	}
	switch {
	case done:
	case d.is(c, linux.VSTART):
		d.start()
	default:
		d.stop()
	}
	return true
}

// interrupt handles c if it stands for a signal.
func (d *Discipline) interrupt(c byte) bool {
	switch {
	case !d.local(linux.ISIG):
		return false
	case d.is(c, linux.VINTR):
		d.effects.Signals |= linux.SignalSetOf(linux.SIGINT)
	case d.is(c, linux.VQUIT):
		d.effects.Signals |= linux.SignalSetOf(linux.SIGQUIT)
	case d.is(c, linux.VSUSP):
		d.effects.Signals |= linux.SignalSetOf(linux.SIGTSTP)
	default:
		return false
	}
	if !d.local(linux.NOFLSH) {
		d.echoes = nil
		d.FlushOutput()
		d.dropInput()
	}
	if d.termios.IEnabled(linux.IXON) {
		d.start()
	}
	d.echoVisibly(c)
	return true
}

func (d *Discipline) receiveText(typed byte) {
	if d.termios.IEnabled(linux.IXON | linux.IXANY) {
		d.start()
	}
	c := typed
	switch {
	case c == '\r' && d.termios.IEnabled(linux.IGNCR):
		return
	case c == '\r' && d.termios.IEnabled(linux.ICRNL):
		c = '\n'
	case c == '\n' && d.termios.IEnabled(linux.INLCR):
		c = '\r'
	}
	switch {
	case d.Canonical() && (d.edit(c) || d.endLine(c)):
	case c == '\n' && typed == '\r': // a typed newline appears as ^J instead
		d.echo("\n")
		d.store(c)
	default:
		d.insert(c)
	}
}

// endLine handles c if it completes a line.
func (d *Discipline) endLine(c byte) bool {
	switch {
	case c == '\n':
		if d.local(linux.ECHO) || d.local(linux.ECHONL) {
			d.queueEcho(c)
		}
	case d.is(c, linux.VEOF):
		c = 0
	case d.is(c, linux.VEOL), d.is(c, linux.VEOL2) && d.local(linux.IEXTEN):
		d.echoVisibly(c)
	default:
		return false
	}
	d.input = append(d.input, uint16(c)|lineEnd)
	d.complete, d.effects.Input = len(d.input), true
	return true
}

// insert echoes and stores an ordinary character.
func (d *Discipline) insert(c byte) {
	d.finishErasing()
	if len(d.input) == d.complete {
		d.lineColumn = d.column
	}
	d.echoVisibly(c)
	if c == 0xff && d.termios.IEnabled(linux.PARMRK) {
		d.store(c)
	}
	d.store(c)
}

func (d *Discipline) store(c byte) {
	d.input = append(d.input, uint16(c))
	d.effects.Input = d.effects.Input || !d.Canonical()
}

// Readable returns the length of the input that can be read. An end of file counts as one.
func (d *Discipline) Readable() int {
	if d.Canonical() {
		return d.complete
	}
	return len(d.input)
}

// InputReady reports whether poll finds input.
func (d *Discipline) InputReady() bool {
	if cc := &d.termios.ControlCharacters; !d.local(linux.ICANON) && cc[linux.VTIME] == 0 {
		return d.Readable() >= max(int(cc[linux.VMIN]), 1)
	}
	return d.Readable() > 0
}

// InputLen returns the number of bytes that can be read.
func (d *Discipline) InputLen() (n int) {
	for _, c := range d.input[:d.Readable()] {
		if c != lineEnd {
			n++
		}
	}
	return n
}

// ReadInput removes up to limit bytes, and at most one line.
func (d *Discipline) ReadInput(limit int) (p []byte) {
	used := 0
	for _, c := range d.input[:d.Readable()] {
		if c != lineEnd {
			if len(p) == limit {
				break
			}
			p = append(p, byte(c&0xff))
		}
		if used++; c&lineEnd != 0 {
			break
		}
	}
	d.input, d.complete = drop(d.input, used), max(d.complete-used, 0)
	d.refill()
	if d.local(linux.ICANON|linux.EXTPROC) && len(p) == 1 && len(d.input) == 0 && d.is(p[0], linux.VEOF) {
		return nil
	}
	return p
}

// FlushInput discards all unread input.
func (d *Discipline) FlushInput() {
	d.FlushWaiting()
	d.dropInput()
}

// FlushWaiting discards the input that has not reached the replica.
func (d *Discipline) FlushWaiting() { d.waiting, d.effects.InputSpace = nil, true }

func (d *Discipline) dropInput() {
	d.input, d.complete, d.erasing = nil, 0, false
	d.report(unix.TIOCPKT_FLUSHREAD, 0)
}

// SuspendInput stops or restarts the master's writes.
func (d *Discipline) SuspendInput(off bool) { d.inputOff, d.effects.InputSpace = off, !off }
