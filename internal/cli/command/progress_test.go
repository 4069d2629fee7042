package command

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestProgressPlain(t *testing.T) {
	var b strings.Builder
	p := NewProgress(&b)
	for _, f := range []float64{0, 0.01, 0.05, 0.11, 0.12, 2} {
		p.Update("pull", f)
	}
	p.Line("done")
	p.End()
	if want := "  0%  pull\n 11%  pull\n100%  pull\n      done\n"; b.String() != want {
		t.Errorf("%q, want %q", b.String(), want)
	}
}

func TestProgressTerminal(t *testing.T) {
	var b strings.Builder
	p := &Progress{w: &b, width: 40}
	p.Update("a step with a long name", 0.5)
	p.Line("news")
	if want := "\r\x1b[K[###############...............]  50%  \r\x1b[K      news\n"; b.String() != want {
		t.Errorf("%q, want %q", b.String(), want)
	}
}

func TestAnnouncePrintsEachStepOnce(t *testing.T) {
	var b strings.Builder
	p := NewProgress(&b)
	for i, step := range []string{"pull", "pull", "pack", "pull", "pack"} {
		p.Announce(step, float64(i)/4)
	}
	if want := "  0%  pull\n 50%  pack\n"; b.String() != want {
		t.Errorf("%q, want %q", b.String(), want)
	}
}

func TestLongStepIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b strings.Builder
		p := NewProgress(&b)
		for second := range 35 {
			p.Announce("pull", float64(second)/100)
			p.Tick()
			<-time.After(time.Second)
		}
		if want := "  0%  pull\n 15%  pull (15s)\n 30%  pull (30s)\n"; b.String() != want {
			t.Errorf("%q, want %q", b.String(), want)
		}
	})
}
