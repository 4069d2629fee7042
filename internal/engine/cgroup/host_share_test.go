package cgroup

import (
	"testing"
	"time"
)

func TestGuestsGetTheirShareOfABusyHost(t *testing.T) {
	h := hostShare{factor: 1}
	for _, threads := range []float64{30, 8, 60, 1} {
		for range 10 {
			guests := time.Duration(h.factor / (h.factor + threads) * float64(time.Second))
			h.adjust(guests, time.Second-guests)
		}
		if share := h.factor / (h.factor + threads); share < 0.33 || share > 0.51 {
			t.Errorf("the guests get %.2f beside %v threads", share, threads)
		}
	}
}
