package ldisc

import (
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
)

const (
	tabWidth = 8
	// caret is the bit in which a control character differs from its letter.
	caret = 0x40
)

func isControl(c byte) bool { return c < ' ' || c == 0x7f }

// continues reports whether c continues a UTF-8 character.
func (d *Discipline) continues(c byte) bool { return c&0xc0 == 0x80 && d.termios.IEnabled(linux.IUTF8) }

// OutputSpace returns how many bytes WriteOutput accepts at most. Unless that is 0, it accepts at least one.
func (d *Discipline) OutputSpace() int {
	if d.stopped {
		return 0
	}
	return max(backlog-len(d.output), 0)
}

// WriteOutput processes what a program prints, and returns the number of bytes that it has accepted.
func (d *Discipline) WriteOutput(p []byte) int {
	for i, c := range p {
		if d.OutputSpace() == 0 {
			return i
		}
		d.output, d.effects.Output = d.render(d.output, c), true
	}
	return len(p)
}

// render appends c as the output flags require, and tracks the cursor.
func (d *Discipline) render(to []byte, c byte) []byte {
	switch t := &d.termios; {
	case !t.OEnabled(linux.OPOST):
	case !isControl(c):
		if t.OEnabled(linux.OLCUC) && 'a' <= c && c <= 'z' {
			c -= 'a' - 'A'
		}
		if !d.continues(c) {
			d.column++
		}
	case c == '\n', c == '\r':
		return d.renderBreak(to, c)
	case c == '\b':
		d.column = max(d.column-1, 0)
	case c == '\t':
		spaces := "        "[d.column%tabWidth:]
		d.column += len(spaces)
		if t.OEnabled(linux.XTABS) {
			return append(to, spaces...)
		}
	}
	return append(to, c)
}

func (d *Discipline) renderBreak(to []byte, c byte) []byte {
	t := &d.termios
	switch {
	case c == '\n' && t.OEnabled(linux.ONLCR):
		to, d.column = append(to, '\r'), 0
	case c == '\r' && t.OEnabled(linux.ONOCR) && d.column == 0:
		return to
	case c == '\r' && t.OEnabled(linux.OCRNL):
		c = '\n'
	}
	if c == '\r' || t.OEnabled(linux.ONLRET) {
		d.column = 0
	}
	d.lineColumn = d.column
	return append(to, c)
}

// OutputLen returns the number of bytes that the master can read.
func (d *Discipline) OutputLen() int { return len(d.output) }

// ReadOutput removes up to limit bytes, which must be positive. In packet mode, the first is the status.
func (d *Discipline) ReadOutput(limit int) (p []byte) {
	switch {
	case d.status != 0:
		p, d.status = []byte{d.status}, 0
		return p
	case len(d.output) == 0:
		return nil
	case d.packet:
		p = []byte{unix.TIOCPKT_DATA}
	}
	n := min(limit-len(p), len(d.output))
	p = append(p, d.output[:n]...)
	d.output, d.effects.OutputSpace = drop(d.output, n), true
	d.commitEchoes()
	return p
}

// FlushOutput discards the output that, on Linux, would not have reached the master's read buffer.
func (d *Discipline) FlushOutput() {
	d.output, d.effects.OutputSpace = d.output[:min(len(d.output), window)], true
	d.report(unix.TIOCPKT_FLUSHWRITE, 0)
}

// DropOutput discards all output.
func (d *Discipline) DropOutput() { d.output, d.echoes, d.effects.OutputSpace = nil, nil, true }

// SuspendOutput stops or restarts the output for tcflow.
func (d *Discipline) SuspendOutput(off bool) {
	switch {
	case off:
		d.suspended = true
		d.stop()
	case d.suspended:
		d.suspended = false
		d.start()
	}
}

func (d *Discipline) stop() {
	if !d.stopped {
		d.stopped = true
		d.report(unix.TIOCPKT_STOP, unix.TIOCPKT_START)
	}
}

func (d *Discipline) start() {
	if d.stopped && !d.suspended {
		d.stopped, d.effects.OutputSpace = false, true
		d.report(unix.TIOCPKT_START, unix.TIOCPKT_STOP)
		d.commitEchoes()
	}
}
