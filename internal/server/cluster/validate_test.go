package cluster

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestResourceErrorsHaveUnits(t *testing.T) {
	for want, r := range map[string]types.Resources{
		"0.05 CPUs: must be at least 0.1":            {MilliCPU: 50},
		"32 MiB of memory: must be at least 64 MiB":  {MilliCPU: 1000, MemoryBytes: 32 << 20},
		"512 bytes of disk: must be at least 64 MiB": {MilliCPU: 1000, MemoryBytes: 1 << 30, DiskBytes: 512},
	} {
		if err := CheckResources(r); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
