package main

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestStatusBreaksSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		s := newStatus(&out, time.Now())
		stop := s.show(t.Context())
		<-time.After(20500 * time.Millisecond)
		s.jobs.Store(2)
		s.finished.Add(1)
		_, _ = fmt.Fprint(passCounter{&s.passed}, `{"Action":"pass","Test":"TestA"}`+"\n"+`{"Action":"pass","Package":"a"}`+"\n")
		_, _ = fmt.Fprintln(s, "ok TestA")
		<-time.After(20 * time.Second)
		stop()
		if want := "[ 15s] Preparing the tests\nok TestA\n[ 36s] Testing: 1 of 2 jobs done, 1 tests and subtests passed\n"; out.String() != want {
			t.Errorf("%q, want %q", out.String(), want)
		}
	})
}

func TestStatusUsesOneLineOfATerminal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		s := &status{out: &out, started: time.Now(), terminal: true}
		stop := s.show(t.Context())
		<-time.After(2500 * time.Millisecond)
		_, _ = fmt.Fprintln(s, "ok")
		stop()
		if want := "\r\x1b[K[  1s] Preparing the tests\r\x1b[K[  2s] Preparing the tests\r\x1b[Kok\n"; out.String() != want {
			t.Errorf("%q, want %q", out.String(), want)
		}
	})
}
