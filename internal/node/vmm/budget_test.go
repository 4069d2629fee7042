package vmm

import "testing"

func TestMemoryLimitDefaultsToTheNodesMemory(t *testing.T) {
	for ratio, want := range map[float64]int64{0: 100, 2: 200} {
		if got := newMemoryBudget(&Config{MemoryBytes: 100, MemoryOvercommit: ratio}).limit; got != want {
			t.Errorf("ratio %v: limit %d; want %d", ratio, got, want)
		}
	}
}
