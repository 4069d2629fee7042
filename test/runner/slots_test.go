package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestSlotsAdmitMoreJobsOnIdleCPUs(t *testing.T) {
	for _, tt := range []struct {
		limit int
		idle  float64
		want  int
	}{{4, 0.05, 4}, {4, 0.9, 7}, {1, 0.9, 1}} {
		synctest.Test(t, func(t *testing.T) {
			s := newSlots(tt.limit, func() float64 { return tt.idle })
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			started := 0
			for s.acquire(ctx, 1) == nil {
				started++
			}
			if started != tt.want {
				t.Errorf("%+v: %d jobs started", tt, started)
			}
			for range started {
				s.release(1)
			}
			if err := s.acquire(t.Context(), tt.limit); err != nil {
				t.Errorf("%+v: after all jobs ended: %v", tt, err)
			}
		})
	}
}

func TestCPUIdleIsAShare(t *testing.T) {
	if share := cpuIdle()(); share <= 0 || share >= 1 {
		t.Errorf("idle share since boot: %v, want a value between 0 and 1", share)
	}
}
