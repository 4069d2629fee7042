package cputime

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestCPUTimeIsCountedOnce runs, stops and restarts guests while reports and responses are lost and both sides restart at random. The
// server must count all CPU time exactly once.
func TestCPUTimeIsCountedOnce(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 1))
		now := time.Unix(1_800_000_000, 0)
		meter, told, counter := NewMeter(), &Cursor{}, NewCounter()
		counter.Load(nil)
		stored, sum := make(map[types.GuestRun]types.CountedRun), time.Duration(0)
		keep := func() {
			for _, c := range counter.Read(now) {
				if stored[c.Run.GuestRun] = c.Run; c.Project == "course" {
					sum += c.Added
				}
			}
		}
		report := func(lost bool) {
			news := meter.Pending(told, now)
			counter.Take(news, now)
			if !lost {
				told.Ack(news, now)
			}
		}
		var want time.Duration
		guests, next := make(map[types.GuestRun]time.Duration), uint64(0)
		for range 200 {
			now = now.Add(time.Duration(random.IntN(5000)) * time.Millisecond)
			next++
			guests[types.GuestRun{Sandbox: types.SandboxID(rune('a' + random.IntN(5))), Guest: next}] = 0
			for run, used := range guests {
				worked := time.Duration(random.IntN(1000)) * time.Millisecond
				want += worked
				guests[run] = used + worked
				over := random.IntN(4) == 0
				meter.Record(Reading{GuestRun: run, Project: "course", Used: used + worked, Over: over}, now)
				if over {
					delete(guests, run)
				}
			}
			switch random.IntN(10) {
			case 0, 1: // the server restarts and loses unstored state
				counter, told = NewCounter(), &Cursor{}
				counter.Load(nil)
				for _, r := range stored {
					counter.Load([]types.CountedRun{r})
				}
			case 2: // the node restarts after reporting everything
				report(false)
				meter, told = NewMeter(), &Cursor{}
				for run, used := range guests {
					meter.Record(Reading{GuestRun: run, Project: "course", Used: used}, now)
				}
				keep()
			case 3, 4:
				keep()
			default:
				report(random.IntN(3) == 0)
			}
		}
		now = now.Add(time.Minute)
		report(false)
		keep()
		if sum != want {
			t.Fatalf("seed %d: counted %v, want %v", seed, sum, want)
		}
	}
}

// TestMeterThrottlesRunningGuests checks that running guests are reported periodically, and exited guests immediately.
func TestMeterThrottlesRunningGuests(t *testing.T) {
	now, told, m := time.Unix(1_800_000_000, 0), &Cursor{}, NewMeter()
	note := func(guest uint64, over bool) {
		m.Record(Reading{GuestRun: types.GuestRun{Sandbox: "a", Guest: guest}, Used: time.Second, Over: over}, now)
	}
	ask := func() int {
		news := m.Pending(told, now)
		told.Ack(news, now)
		return len(news)
	}
	note(1, false)
	if n := ask(); n != 1 {
		t.Errorf("first report: %d readings, want 1", n)
	}
	if n := ask(); n != 0 {
		t.Errorf("immediate second report: %d readings, want 0", n)
	}
	note(1, true)
	note(2, false)
	if n := ask(); n != 1 {
		t.Errorf("after an exit: %d readings, want 1", n)
	}
	now = now.Add(reportInterval)
	if n := ask(); n != 1 {
		t.Errorf("after the report interval: %d readings, want 1", n)
	}
	now = now.Add(2 * exitedTTL)
	if n := ask(); n != 0 || len(m.runs) != 0 {
		t.Errorf("after the TTL: %d readings and %d runs, want none", n, len(m.runs))
	}
}
