package types

import "time"

// The defaults of the settings that a component also applies to a zero field. The other defaults are in daemon/config.
const (
	DefaultEventRetention   = 30 * 24 * time.Hour
	DefaultMaxEvents        = 1_000_000
	DefaultCertificateTTL   = 24 * time.Hour
	DefaultCertificateGrace = 7 * 24 * time.Hour
	DefaultPauseGrace       = 5 * time.Second
	DefaultExpiryRecheck    = time.Second
	DefaultRegistryTimeout  = 5 * time.Second
)
