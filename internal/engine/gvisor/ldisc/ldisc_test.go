package ldisc

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"gvisor.dev/gvisor/pkg/abi/linux"
)

// test/hosts/linux compares the behavior with Linux. These tests cover full buffers, whose sizes differ.

func TestFullInputStillRestartsOutput(t *testing.T) {
	d := New()
	d.WriteInput(bytes.Repeat([]byte("\x13line\n"), window))
	if d.OutputSpace() != 0 {
		t.Fatal("Ctrl-S has not stopped the output")
	}
	d.WriteInput([]byte("\x11"))
	for d.Readable() > 0 {
		if line := d.ReadInput(100); string(line) != "line\n" || d.OutputSpace() == 0 {
			t.Fatalf("read %q, with space for %d bytes of output", line, d.OutputSpace())
		}
	}
}

func TestInterruptDiscardsFullOutput(t *testing.T) {
	d := New()
	d.WriteOutput(make([]byte, 2*backlog))
	d.WriteInput([]byte("\x03"))
	if e := d.TakeEffects(); e.Signals != linux.SignalSetOf(linux.SIGINT) || !e.OutputSpace || d.OutputLen() != window+len("^C") {
		t.Errorf("got %+v and %d bytes of output", e, d.OutputLen())
	}
}

// FuzzDiscipline checks that no sequence of operations panics or exceeds a limit.
func FuzzDiscipline(f *testing.F) {
	for seed := range uint64(8) {
		f.Add(seed, []byte("aa\t\n\r\x00\x03\x04\x11\x12\x13\x15\x16\x17\x7f\x80\xc3\xff"))
	}
	f.Fuzz(func(t *testing.T, seed uint64, keys []byte) {
		d, r := New(), rand.New(rand.NewPCG(seed, 0))
		text := func() []byte {
			at := r.IntN(len(keys) + 1)
			return bytes.Repeat(keys[at:min(at+1, len(keys))], 1<<r.IntN(14))
		}
		press := func() { d.WriteInput(text()) }
		operations := []func(){
			press, press, press, press, press, press, d.FlushInput,
			func() { d.WriteOutput(text()) },
			func() { d.ReadInput(1 << r.IntN(14)) },
			func() { d.ReadOutput(1 << r.IntN(14)) },
			func() { d.SuspendOutput(r.IntN(4) == 0) },
			func() { d.SetPacket(!d.Packet()) },
			func() {
				s := d.Termios()
				s.InputFlags, s.OutputFlags, s.ControlFlags, s.LocalFlags = r.Uint32(), r.Uint32(), r.Uint32(), r.Uint32()
				d.SetTermios(s)
			},
		}
		for range 1000 {
			operations[r.IntN(len(operations))]()
			if size := len(d.waiting) + len(d.output) + len(d.echoes); size > 4*backlog || len(d.input) > window+2 || d.complete > len(d.input) {
				t.Fatalf("%d bytes are queued, and %d of %d characters are complete", size, d.complete, len(d.input))
			}
		}
	})
}
