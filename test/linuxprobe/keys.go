package main

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"strings"

	"golang.org/x/sys/unix"
)

// flags are the settings that differ from those of a new terminal.
type flags struct{ input, output, local uint32 }

// typing returns a probe that reports what a program reads and what the screen shows.
func typing(f flags, keys string) func() {
	return func() {
		t := newTerminal(f)
		write(t.master, keys)
		t.reportAll()
	}
}

func keyProbes() probes {
	return probes{
		"lines":         typing(flags{}, "one\rtwo\nthree"),
		"end-of-file":   typing(flags{}, "a\x04\x04b\n\x04c\n"),
		"erase":         typing(flags{}, "a\n\x7fbc\x7f\x01\x7fd\te\t\x7f\x7f\x7f\n"),
		"erase-utf8":    typing(flags{input: unix.IUTF8}, "aé€\x7f\t\x7f\n"),
		"erase-word":    typing(flags{}, "one t_2.. \x17x\n"),
		"erase-line":    typing(flags{}, "wrong\x15right\n"),
		"erase-plainly": typing(flags{local: unix.ECHOE}, "ab\x7fc\x15d\n"),
		"erase-printed": typing(flags{local: unix.ECHOPRT}, "abc\x7f\x7fd\x15\n"),
		"literal":       typing(flags{}, "\x16\x03\x16\x7f\x16\r\x16\x13\x00\n"),
		"reprint":       typing(flags{}, "a\nb\x01\x12\n"),
		"no-extensions": typing(flags{local: unix.IEXTEN}, "a\x17\x16\x12\n"),
		"no-signals":    typing(flags{local: unix.ISIG}, "\x03\x1a\x1c\n"),
		"no-flush":      typing(flags{local: unix.NOFLSH}, "a\nb\x03c\n"),
		"password":      typing(flags{local: unix.ECHO | unix.ECHONL}, "secrex\x7ft\r"),
		"characters":    typing(flags{local: unix.ICANON}, "a\x7f\x04\x15\r\n\x1b[A"),
		"translation":   typing(flags{input: unix.INLCR | unix.ISTRIP | unix.IUCLC}, "A\xe2\n\r"),
		"ignore-return": typing(flags{input: unix.IGNCR}, "a\r\n"),
		"external":      typing(flags{local: unix.EXTPROC}, "a\x7f\x03\r"),
		"random-keys":   randomKeys,
		"long-line": func() {
			t := newTerminal(flags{local: unix.ECHO})
			write(t.master, strings.Repeat("x", 5000)+"\x7fy\n")
			line := must(read(t.replica, 8192))
			report(len(line), line[len(line)-3:])
		},
	}
}

// randomKeys edits lines with random settings, and reports a checksum for each.
func randomKeys() {
	const keys = "ab_ .A\t\t\r\n\x00\x01\b\x04\x7f\x7f\x7f\x15\x16\x17\x12\xc3\xa9"
	random := rand.New(rand.NewPCG(1, 2)) //nolint:gosec // every run needs the same keys
	some := func(of uint32) uint32 {
		of &= random.Uint32()
		return of & random.Uint32()
	}
	for range 100 {
		t := newTerminal(flags{
			input:  some(unix.ICRNL | unix.INLCR | unix.IGNCR | unix.IUTF8),
			output: some(unix.ONLCR | unix.ONLRET | unix.ONOCR | unix.XTABS),
			local:  some(unix.ICANON | unix.ECHO | unix.ECHOE | unix.ECHOK | unix.ECHOKE | unix.ECHOCTL | unix.ECHONL | unix.IEXTEN),
		})
		sum := crc32.NewIEEE()
		for range 20 {
			write(t.master, keys[random.IntN(len(keys)):][:1])
			must(fmt.Fprintf(sum, "%q %q", drain(t.replica), t.screen()))
		}
		report(sum.Sum32() >> 16)
		check(unix.Close(t.master))
		check(unix.Close(t.replica))
	}
}

func outputProbes() probes {
	printing := func(output uint32) func() {
		return func() {
			t := newTerminal(flags{output: output})
			write(t.replica, "\ra\tb\b\tc\x1b\t\n\td\r\r\t")
			report(t.screen())
		}
	}
	return probes{
		"output":         printing(0),
		"output-raw":     printing(unix.OPOST),
		"output-tabs":    printing(unix.XTABS | unix.OLCUC),
		"output-returns": printing(unix.XTABS | unix.ONLCR | unix.OCRNL | unix.ONOCR | unix.ONLRET),
	}
}
