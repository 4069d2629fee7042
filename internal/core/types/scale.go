package types

// baseCPUs is the size of the largest host for which the fixed sizes of pools and limits of concurrency suffice.
const baseCPUs = 8

// ScaleByCPUs returns such a size or limit for a host. It is n up to baseCPUs, and grows in proportion beyond that.
func ScaleByCPUs(n, cpus int) int { return n * max(baseCPUs, cpus) / baseCPUs }
