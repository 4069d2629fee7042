package ldisc

import (
	"slices"
	"strings"
	"unicode"

	"gvisor.dev/gvisor/pkg/abi/linux"
)

// edit handles c if it edits the current line.
func (d *Discipline) edit(c byte) bool {
	switch {
	case d.is(c, linux.VERASE):
		d.eraseCharacter(c)
	case d.is(c, linux.VKILL):
		d.eraseLine(c)
	case !d.local(linux.IEXTEN):
		return false
	case d.is(c, linux.VWERASE):
		d.eraseWhile(func(c byte) bool { return !inWord(c) })
		d.eraseWhile(inWord)
	case d.is(c, linux.VLNEXT):
		d.literal = true
		d.finishErasing()
		if d.local(linux.ECHOCTL) {
			d.echo("^\b")
		}
	case d.is(c, linux.VREPRINT) && d.local(linux.ECHO):
		d.finishErasing()
		d.echoVisibly(c)
		d.echo("\n")
		d.echoAll(d.line())
	default:
		return false
	}
	return true
}

// inWord classifies a character by its first byte, which Linux reads as Latin-1.
func inWord(c byte) bool { return c == '_' || unicode.IsLetter(rune(c)) || unicode.IsDigit(rune(c)) }

// line returns the incomplete line.
func (d *Discipline) line() []uint16 { return d.input[d.complete:] }

// lastCharacter returns the bytes of the last character of the incomplete line, or nil.
func (d *Discipline) lastCharacter() []uint16 {
	for i, c := range slices.Backward(d.line()) {
		if !d.continues(byte(c & 0xff)) {
			return d.line()[i:]
		}
	}
	return nil
}

func (d *Discipline) eraseCharacter(key byte) {
	switch last := d.lastCharacter(); {
	case last == nil:
	case d.local(linux.ECHOE), d.local(linux.ECHOPRT):
		d.erase(last)
	default:
		d.input = d.input[:len(d.input)-len(last)]
		d.echoVisibly(key)
	}
}

func (d *Discipline) eraseLine(key byte) {
	if len(d.line()) == 0 || d.local(linux.ECHO|linux.ECHOE|linux.ECHOK|linux.ECHOKE) {
		d.eraseWhile(func(byte) bool { return true })
		return
	}
	d.input = d.input[:d.complete]
	d.finishErasing()
	d.echoVisibly(key)
	if d.local(linux.ECHOK) {
		d.echo("\n")
	}
}

func (d *Discipline) eraseWhile(match func(byte) bool) {
	for last := d.lastCharacter(); last != nil && match(byte(last[0]&0xff)); last = d.lastCharacter() {
		d.erase(last)
	}
}

// erase removes the last character from the line and from the screen.
func (d *Discipline) erase(last []uint16) {
	d.input = d.input[:len(d.input)-len(last)]
	switch {
	case !d.local(linux.ECHO):
	case d.local(linux.ECHOPRT):
		if !d.erasing {
			d.echo(`\`)
		}
		d.erasing = true
		d.echoAll(last)
	case last[0] == '\t':
		d.echo(strings.Repeat("\b", tabWidth-d.sinceTabStop()%tabWidth))
	default:
		d.echo(strings.Repeat("\b \b", d.width(byte(last[0]&0xff))))
	}
	if len(d.line()) == 0 {
		d.finishErasing()
	}
}

// sinceTabStop returns the distance of the line's end from its last tab, or else from the left margin.
func (d *Discipline) sinceTabStop() (columns int) {
	for _, c := range slices.Backward(d.line()) {
		if c == '\t' {
			return columns
		}
		columns += d.width(byte(c & 0xff))
	}
	return d.lineColumn + columns
}

// width returns the number of columns that the echo of c takes.
func (d *Discipline) width(c byte) int {
	switch {
	case isControl(c) && d.local(linux.ECHOCTL):
		return 2
	case isControl(c), d.continues(c):
		return 0
	}
	return 1
}

func (d *Discipline) finishErasing() {
	if d.erasing {
		d.erasing = false
		d.echo("/")
	}
}

func (d *Discipline) echoAll(text []uint16) {
	for _, c := range text {
		d.echoVisibly(byte(c & 0xff))
	}
}

// echoVisibly echoes c, and a control character in the form ^C.
func (d *Discipline) echoVisibly(c byte) {
	if !d.local(linux.ECHO) {
		return
	}
	if d.local(linux.ECHOCTL) && isControl(c) && c != '\t' {
		d.queueEcho('^')
		c ^= caret
	}
	d.queueEcho(c)
}

func (d *Discipline) echo(text string) {
	if d.local(linux.ECHO) {
		for _, c := range []byte(text) {
			d.queueEcho(c)
		}
	}
}

// queueEcho drops what does not fit, because input must continue while the master does not read.
func (d *Discipline) queueEcho(c byte) {
	if len(d.echoes) >= window {
		d.commitEchoes()
	}
	if len(d.echoes) < window {
		d.echoes = d.render(d.echoes, c)
	}
}

// commitEchoes may exceed the backlog, because the master gets no chance to read during one large write of its own.
func (d *Discipline) commitEchoes() {
	if len(d.echoes) > 0 && !d.stopped && len(d.output) < 2*backlog {
		d.output, d.echoes, d.effects.Output = append(d.output, d.echoes...), nil, true
	}
}
