package sshd

import (
	"encoding/binary"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"
)

// The encoding of terminal modes (RFC 4254, section 8).
const (
	modeSize          = 5 // an opcode and a 32-bit value
	lastOpcode        = 159
	disabledCharacter = 255
)

// setModes gives a terminal the settings of the client's.
func setModes(fd int, modes []byte) error {
	t, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return err
	}
	applyModes(t, modes)
	return unix.IoctlSetTermios(fd, unix.TCSETS, t)
}

// applyModes applies the modes for editing, signals and line ends. It ignores the others, which mostly describe serial lines.
func applyModes(t *unix.Termios, modes []byte) {
	characters := map[byte]int{
		ssh.VINTR: unix.VINTR, ssh.VQUIT: unix.VQUIT, ssh.VERASE: unix.VERASE, ssh.VKILL: unix.VKILL, ssh.VEOF: unix.VEOF,
		ssh.VSTART: unix.VSTART, ssh.VSTOP: unix.VSTOP, ssh.VSUSP: unix.VSUSP, ssh.VWERASE: unix.VWERASE,
	}
	flags := map[byte]struct {
		field *uint32
		bit   uint32
	}{
		ssh.ICRNL: {&t.Iflag, unix.ICRNL}, ssh.IXON: {&t.Iflag, unix.IXON}, ssh.IUTF8: {&t.Iflag, unix.IUTF8},
		ssh.ISIG: {&t.Lflag, unix.ISIG}, ssh.ICANON: {&t.Lflag, unix.ICANON}, ssh.ECHO: {&t.Lflag, unix.ECHO}, ssh.IEXTEN: {&t.Lflag, unix.IEXTEN},
		ssh.OPOST: {&t.Oflag, unix.OPOST}, ssh.ONLCR: {&t.Oflag, unix.ONLCR},
	}
	for ; len(modes) >= modeSize && modes[0] != 0 && modes[0] <= lastOpcode; modes = modes[modeSize:] {
		if i, ok := characters[modes[0]]; ok {
			t.Cc[i] = modes[modeSize-1] % disabledCharacter // Linux disables a character with 0
		}
		if flag, ok := flags[modes[0]]; ok {
			*flag.field &^= flag.bit
			if binary.BigEndian.Uint32(modes[1:]) != 0 {
				*flag.field |= flag.bit
			}
		}
	}
}
