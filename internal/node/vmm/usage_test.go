package vmm

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestUsageHistoryRetainsAnHour(t *testing.T) {
	var h usageHistory
	for i := range int64(100) {
		h.add(types.VMUsage{Time: time.Unix(60*i, 0), MemoryUsed: i})
	}
	if len(h.samples) != 60 || h.samples[0].MemoryUsed != 40 {
		t.Errorf("%d samples from %+v on; want the last 60", len(h.samples), h.samples[0])
	}
}
