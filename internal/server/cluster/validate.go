package cluster

import (
	"cmp"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Limits on a sandbox's metadata, environment and resources.
const (
	maxMetadata      = 128
	maxMetadataKey   = 256
	maxMetadataValue = 4096
	maxMetadataBytes = 32 << 10
	maxEnv           = 512
	maxEnvName       = 256
	maxEnvBytes      = 256 << 10

	minMilliCPU    = 100
	minMemoryBytes = 64 << 20
	minDiskBytes   = 64 << 20

	// MaxCPUs and maxBytes exceed any node, and leave room for sums and products.
	MaxCPUs  = 1_000_000
	maxBytes = 1 << 50
)

// CheckMetadata rejects metadata that exceeds the limits or has an empty key. Errors: ErrInvalid.
func CheckMetadata(m map[string]string) error {
	if len(m) > maxMetadata {
		return errdefs.Invalidf("metadata has %d entries: the limit is %d", len(m), maxMetadata)
	}
	total := 0
	for k, v := range m {
		switch {
		case k == "":
			return errdefs.Invalidf("metadata has an empty key, with the value %.40q", v)
		case len(k) > maxMetadataKey:
			return errdefs.Invalidf("metadata key %.40q... has %d bytes: the limit is %d", k, len(k), maxMetadataKey)
		case len(v) > maxMetadataValue:
			return errdefs.Invalidf("metadata %q: the value has %d bytes: the limit is %d", k, len(v), maxMetadataValue)
		}
		total += len(k) + len(v)
	}
	if total > maxMetadataBytes {
		return errdefs.Invalidf("metadata has %d bytes in total: the limit is %s", total, types.FormatBytes(maxMetadataBytes))
	}
	return nil
}

// CheckEnv rejects environment variables that are malformed or exceed the limits. Errors: ErrInvalid.
func CheckEnv(m map[string]string) error {
	if len(m) > maxEnv {
		return errdefs.Invalidf("%d environment variables: the limit is %d", len(m), maxEnv)
	}
	total := 0
	for k, v := range m {
		switch {
		case k == "" || len(k) > maxEnvName:
			return errdefs.Invalidf("environment variable %.40q: the name has %d bytes: must be 1 to %d", k, len(k), maxEnvName)
		case strings.ContainsAny(k, "=\x00"):
			return errdefs.Invalidf("environment variable %q: the name must not contain '=' or NUL", k)
		case strings.Contains(v, "\x00"):
			return errdefs.Invalidf("environment variable %q: the value must not contain NUL", k)
		}
		if err := types.CheckEnvSize(k, v); err != nil {
			return err
		}
		total += len(k) + len(v)
	}
	if total > maxEnvBytes {
		return errdefs.Invalidf("the environment has %d bytes in total: the limit is %s", total, types.FormatBytes(maxEnvBytes))
	}
	return nil
}

// CheckTimeout rejects a timeout below least or above MaxTimeout. Errors: ErrInvalid.
func (l Limits) CheckTimeout(d time.Duration, least time.Duration) error {
	if d < least || d > l.MaxTimeout {
		return errdefs.Invalidf("timeout %v: must be %d to %d seconds (max-timeout is %v)", d, int64(least/time.Second), int64(l.MaxTimeout/time.Second), l.MaxTimeout)
	}
	return nil
}

// CheckResources rejects resources outside the limits. The scheduler checks whether a node is large enough.
func CheckResources(r types.Resources) error {
	switch {
	case r.MilliCPU < minMilliCPU:
		return errdefs.Invalidf("%g CPUs: must be at least %g", float64(r.MilliCPU)/1000, float64(minMilliCPU)/1000)
	case r.MemoryBytes < minMemoryBytes:
		return errdefs.Invalidf("%s of memory: must be at least %s", types.FormatBytes(r.MemoryBytes), types.FormatBytes(minMemoryBytes))
	case r.DiskBytes < minDiskBytes:
		return errdefs.Invalidf("%s of disk: must be at least %s", types.FormatBytes(r.DiskBytes), types.FormatBytes(minDiskBytes))
	}
	return CheckMaximums(r)
}

// CheckMaximums rejects amounts that are too large for the accounting of quotas and nodes. Errors: ErrInvalid.
func CheckMaximums(r types.Resources) error {
	switch {
	case r.MilliCPU > MaxCPUs*1000:
		return errdefs.Invalidf("%.10g CPUs: must be at most %d", float64(r.MilliCPU)/1000, MaxCPUs)
	case r.MemoryBytes > maxBytes:
		return errdefs.Invalidf("%d bytes of memory: must be at most 1 PiB", r.MemoryBytes)
	case r.DiskBytes > maxBytes:
		return errdefs.Invalidf("%d bytes of disk: must be at most 1 PiB", r.DiskBytes)
	}
	return r.CheckGPUs()
}

// OrElse returns the size that results from a request r, whose zero fields are taken from o.
func OrElse(r, o types.Resources) types.Resources {
	if r = Merge(r, o); r.GPUs == types.NoGPUs {
		r.GPUs = 0
	}
	return r
}

// Merge is OrElse for a result that is still a request, and so retains types.NoGPUs.
func Merge(r, o types.Resources) types.Resources {
	if r.GPUs != types.NoGPUs {
		r.GPUs, r.GPUModel = cmp.Or(r.GPUs, o.GPUs), cmp.Or(r.GPUModel, o.GPUModel)
	}
	r.MilliCPU = cmp.Or(r.MilliCPU, o.MilliCPU)
	r.MemoryBytes = cmp.Or(r.MemoryBytes, o.MemoryBytes)
	r.DiskBytes = cmp.Or(r.DiskBytes, o.DiskBytes)
	return r
}
