package warmpool

import (
	"testing"

	"github.com/prometheus/procfs"

	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

func TestUnderPressure(t *testing.T) {
	for _, c := range []struct {
		psi    *procfs.PSILine
		memory hoststat.Memory
		want   bool
	}{
		{nil, hoststat.Memory{}, false},
		{&procfs.PSILine{Avg10: 0.5}, hoststat.Memory{Total: 1000, Available: 500}, false},
		{&procfs.PSILine{Avg10: 12}, hoststat.Memory{}, true},
		{nil, hoststat.Memory{Total: 1000, Available: 49}, true},
		{&procfs.PSILine{Avg10: 90}, hoststat.Memory{Total: 1000, Available: 800}, false}, // one sandbox is at its own limit
		{&procfs.PSILine{Avg10: 90}, hoststat.Memory{Total: 1000, Available: 200}, true},
	} {
		if got := underPressure(c.psi, c.memory); got != c.want {
			t.Errorf("underPressure(%+v, %+v) = %v", c.psi, c.memory, got)
		}
	}
	MemoryPressure()
}
