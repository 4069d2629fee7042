package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
)

// validate returns all errors, each with the setting, its value and the remedy.
func (c *Config) validate() error {
	_, err := c.SchedulerPolicy()
	return errors.Join(c.validateListening(), c.validateSizes(), c.validateNetwork(), c.validateOperation(), c.validateAudit(), c.validateSignOn(), c.validateCluster(), c.validateBucket(), c.validateBackup(), c.validateStorage(), c.validateACME(), c.validateEngines(), err)
}

func (c *Config) validateListening() error {
	errs := []error{c.validateAddr("api-addr", c.APIAddr), c.validateTrustedProxies()}
	if c.ProxyAddr != "" {
		errs = append(errs, c.validateAddr("proxy-addr", c.ProxyAddr))
	}
	errs = append(errs, validateOptionalAddr("dns-addr", c.DNSAddr, "192.0.2.1:53"), validateOptionalAddr("metrics-addr", c.MetricsAddr, "192.0.2.1:3009"))
	if c.DebugAddr != "" {
		errs = append(errs, c.validateAddr("debug-addr", c.DebugAddr))
	}
	if _, port, err := net.SplitHostPort(c.VMSSHAddr); c.VMSSHAddr != "" && (err != nil || port == "") {
		errs = append(errs, fmt.Errorf("vm-ssh-addr %q: expected HOST:PORT or :PORT, such as :3022", c.VMSSHAddr))
	}
	if c.APIAddr == c.ProxyAddr {
		errs = append(errs, fmt.Errorf("api-addr and proxy-addr are both %q: they must differ", c.APIAddr))
	}
	if (c.TLSCert == "") != (c.TLSKey == "") {
		errs = append(errs, fmt.Errorf("tls-cert %q and tls-key %q: set both or neither", c.TLSCert, c.TLSKey))
	}
	for _, u := range []struct{ name, url string }{{"public-api-url", c.PublicAPIURL}, {"public-proxy-url", c.PublicProxyURL}, {"otlp-endpoint", c.OTLPEndpoint}} {
		if p, err := url.Parse(u.url); u.url != "" && (err != nil || p.Host == "" || (p.Scheme != "http" && p.Scheme != "https")) {
			errs = append(errs, fmt.Errorf("%s %q: expected http://HOST or https://HOST", u.name, u.url))
		}
	}
	if parent, all := strings.CutPrefix(c.Domain, "*."); all {
		errs = append(errs, fmt.Errorf("domain %q: use %s, without the wildcard", c.Domain, parent))
	} else if strings.ContainsAny(c.Domain, "/ @*") || strings.HasPrefix(c.Domain, ".") {
		errs = append(errs, fmt.Errorf("domain %q: expected a host name such as sandbox.example.org", c.Domain))
	}
	return errors.Join(errs...)
}

func validateOptionalAddr(name, addr, example string) error {
	if _, port, err := net.SplitHostPort(addr); addr != "" && (err != nil || !isPort(port, 1)) {
		return fmt.Errorf("%s %q: expected HOST:PORT, such as %s", name, addr, example)
	}
	return nil
}

// validateAddr checks a listen address. A non-loopback address needs TLS, and debug-addr must be on loopback.
func (c *Config) validateAddr(name, addr string) error {
	host, port, err := net.SplitHostPort(addr)
	switch {
	case err != nil || port == "":
		return fmt.Errorf("%s %q: expected HOST:PORT, such as 127.0.0.1:3000", name, addr)
	case loopback(host):
		return nil
	case name == "debug-addr":
		return fmt.Errorf("debug-addr %q: profiles are served on loopback only; use an address such as 127.0.0.1:6060", addr)
	case c.TLSCert == "" && !c.InsecureListen && c.Domain == "":
		return fmt.Errorf("%s %q is reachable from other hosts without TLS: set domain to get a certificate from the local CA, "+
			"or set tls-cert and tls-key, or set insecure-listen if a reverse proxy terminates TLS", name, addr)
	}
	return nil
}

// loopback reports whether host is a loopback name or address.
func loopback(host string) bool {
	if host == "localhost" {
		return true
	}
	a, err := netip.ParseAddr(host)
	return err == nil && a.IsLoopback()
}

func (c *Config) validateSizes() error {
	var errs []error
	least := func(ok bool, name string, value any, want string) {
		if !ok {
			errs = append(errs, fmt.Errorf("%s %v: must be %s", name, value, want))
		}
	}
	least(slices.Contains([]string{"fast", "standard"}, c.ProxyHTTP1), "proxy-http1", strconv.Quote(c.ProxyHTTP1), "fast or standard")
	least(slices.Contains([]string{"auto", "always", "never"}, c.IsolatePaths), "isolate-paths", strconv.Quote(c.IsolatePaths), "auto, always or never")
	least(slices.Contains([]string{StorageAuto, StorageDir, StorageImage}, c.Storage), "storage", strconv.Quote(c.Storage), "auto, dir or image")
	least(c.StorageSize == 0 || c.StorageSize >= minStorageSize, "storage-size", c.StorageSize.String(), "0, or at least 512MiB")
	least(c.StorageSize == 0 || c.Storage != StorageDir, "storage-size", c.StorageSize.String(), "0 with storage dir, because only an image has a size")
	least(c.SandboxCPU >= 0.1 && c.SandboxCPU <= 256, "sandbox-cpu", c.SandboxCPU, "0.1 to 256")
	least(c.SandboxMemory >= 64<<20, "sandbox-memory", c.SandboxMemory.String(), "at least 64MiB")
	least(c.SandboxDisk >= 16<<20, "sandbox-disk", c.SandboxDisk.String(), "at least 16MiB")
	least(c.PoolMin >= 0, "pool-min", c.PoolMin, "0 or more")
	least(c.PoolMax == 0 || c.PoolMax >= c.PoolMin, "pool-max", c.PoolMax, "0, or at least pool-min")
	least(c.PrestartedSentries >= 0, "parked-sentries", c.PrestartedSentries, "0 or more")
	least(c.ResidentGuests >= 0, "standing-guests", c.ResidentGuests, "0 or more")
	least(c.MaxConcurrentStarts >= 0, "starts-at-once", c.MaxConcurrentStarts, "0 or more")
	least(filepath.IsAbs(c.KernelDir), "kernel-dir", strconv.Quote(c.KernelDir), "an absolute path")
	least(c.MaxSandboxes >= 1, "max-sandboxes", c.MaxSandboxes, "1 or more")
	least(c.OvercommitCPU >= 1 && c.OvercommitCPU <= 10_000, "overcommit-cpu", c.OvercommitCPU, "1 to 10000")
	least(c.OvercommitMemory >= 1 && c.OvercommitMemory <= 10_000, "overcommit-memory", c.OvercommitMemory, "1 to 10000")
	least(c.OvercommitDisk >= 1 && c.OvercommitDisk <= 10_000, "overcommit-disk", c.OvercommitDisk, "1 to 10000")
	least(c.OvercommitVMMemory == 0 || c.OvercommitVMMemory >= 1 && c.OvercommitVMMemory <= 10_000, "overcommit-vm-memory", c.OvercommitVMMemory, "0, or 1 to 10000")
	least(c.IdleCPU >= 0 && c.IdleCPU <= 25_600, "idle-cpu", c.IdleCPU, "0 to 25600")
	least(c.LifecyclePauseGrace >= time.Millisecond && c.LifecyclePauseGrace <= 10*time.Second, "lifecycle-pause-grace", c.LifecyclePauseGrace, "1ms to 10s")
	least(c.LifecycleRecheck >= 10*time.Millisecond && c.LifecycleRecheck <= time.Minute, "lifecycle-recheck", c.LifecycleRecheck, "10ms to 1m")
	least(c.MaxTimeout > 0, "max-timeout", c.MaxTimeout, "more than 0")
	least(c.RegistryTimeout > 0, "registry-timeout", c.RegistryTimeout, "more than 0")
	least(c.DefaultTemplate != "", "default-template", `""`, "a name")
	least(len(c.BaseSources) > 0, "base-sources", "[]", "at least one source")
	for _, dir := range c.ImageDirs {
		clean := filepath.Clean(dir)
		least(filepath.IsAbs(dir), "image-dirs", strconv.Quote(dir), "absolute paths, such as /srv/images")
		least(clean != "/" && !within(clean, c.DataDir) && !within(c.DataDir, clean), "image-dirs", strconv.Quote(dir),
			"dedicated image directories, because callers can read and write them")
	}
	for _, mirror := range c.RegistryMirrors {
		if _, err := imagename.ParseMirror(mirror); err != nil {
			errs = append(errs, fmt.Errorf("registry-mirrors: %w", err))
		}
	}
	for _, host := range c.OutboundHosts {
		least(isHost(host), "outbound-hosts", strconv.Quote(host), "HOST or HOST:PORT, such as registry.lan:5000")
	}
	return errors.Join(errs...)
}

// within reports whether path is dir or is inside it.
func within(path, dir string) bool {
	rest, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rest)
}

// isHost reports whether text names a host, with or without a port.
func isHost(text string) bool {
	host := text
	if h, port, err := net.SplitHostPort(text); err == nil {
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return false
		}
		host = h
	} else if _, err := netip.ParseAddr(text); err == nil {
		return true
	}
	return host != "" && !strings.ContainsAny(host, "/:@ \t\"'") && !strings.Contains(host, "..")
}

func (c *Config) validateNetwork() error {
	var errs []error
	p, err := netip.ParsePrefix(c.NetworkRange)
	if err != nil || !p.Addr().Is4() || !p.Masked().Addr().IsPrivate() || !lastAddr(p).IsPrivate() || p.Bits() < 12 || p.Bits() > 24 {
		errs = append(errs, fmt.Errorf("network-range %q: expected a private IPv4 range of /12 to /24, such as 10.231.0.0/16", c.NetworkRange))
	}
	errs = append(errs, c.validateOverlay(), c.validateSandboxProxy())
	if _, err := c.EgressRoots(); err != nil {
		errs = append(errs, err)
	}
	if c.SandboxConnections < 0 || c.SandboxConnections > 1<<24 {
		errs = append(errs, fmt.Errorf("sandbox-connections %d: expected 0 (no limit) to %d", c.SandboxConnections, 1<<24))
	}
	for _, r := range c.Resolvers {
		if a, err := netip.ParseAddr(r); err != nil || !a.Is4() || a.IsLoopback() {
			errs = append(errs, fmt.Errorf("resolvers: %q: expected IPv4 addresses that sandboxes can reach, not loopback", r))
		}
	}
	for _, d := range c.NetworkDeny {
		if p, err := netip.ParsePrefix(d); err != nil || !p.Addr().Is4() {
			errs = append(errs, fmt.Errorf("network-deny: %q: expected IPv4 ranges, such as 192.168.0.0/16", d))
		}
	}
	return errors.Join(errs...)
}

func (c *Config) validateOverlay() error {
	p, err := netip.ParsePrefix(c.OverlayRange)
	if err != nil || !p.Addr().Is4() || !p.Masked().Addr().IsPrivate() || !lastAddr(p).IsPrivate() || p.Bits() < 8 || p.Bits() > 20 {
		return fmt.Errorf("overlay-range %q: expected a private IPv4 range of /8 to /20, such as 10.176.0.0/12", c.OverlayRange)
	}
	if host, port, err := net.SplitHostPort(c.OverlayAddr); err != nil || host != "" || !isPort(port, 1) {
		return fmt.Errorf("overlay-addr %q: expected :PORT, such as :3006; it listens on all addresses of the host", c.OverlayAddr)
	}
	if host, port, err := net.SplitHostPort(c.MemberAddr); err != nil || host != "" || !isPort(port, 1) {
		return fmt.Errorf("member-addr %q: expected :PORT, such as :3007; it listens on all addresses of the host", c.MemberAddr)
	}
	return nil
}

// lastAddr returns the last address of a range. The private ranges differ in size, so a range is private only if its first and last
// addresses are.
func lastAddr(p netip.Prefix) netip.Addr {
	b := p.Addr().As4()
	for i := p.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	return netip.AddrFrom4(b)
}

// maxDrainDelay is the maximum of ProxyDrainDelay.
const maxDrainDelay = 10 * time.Minute

// minAuditSize is the minimum AuditSize.
const minAuditSize = 16 << 20

// missedHeartbeats is the number of missed heartbeats after which a node is suspect.
const missedHeartbeats = 3

// SuspectAfter returns the time without a heartbeat after which a node is suspect.
func (c *Config) SuspectAfter() time.Duration { return missedHeartbeats * c.NodeHeartbeat }

func (c *Config) validateOperation() error {
	var errs []error
	if !slices.Contains([]string{"debug", "info", "warn", "error"}, c.LogLevel) {
		errs = append(errs, fmt.Errorf("log-level %q: expected debug, info, warn or error", c.LogLevel))
	}
	if !slices.Contains([]string{"auto", "text", "json"}, c.LogFormat) {
		errs = append(errs, fmt.Errorf("log-format %q: expected auto, text or json", c.LogFormat))
	}
	if c.ShutdownDeadline < 0 || c.ShutdownDeadline > types.MaxEvacuationDeadline {
		errs = append(errs, fmt.Errorf("shutdown-deadline %s: must be from 0 to %s", c.ShutdownDeadline, types.MaxEvacuationDeadline))
	}
	if c.ShutdownGrace < 0 {
		errs = append(errs, fmt.Errorf("shutdown-grace %s: must be 0 or more", c.ShutdownGrace))
	}
	if c.ReloadGrace < 0 {
		errs = append(errs, fmt.Errorf("reload-grace %s: must be 0 or more", c.ReloadGrace))
	}
	if c.ProxyDrainDelay < 0 || c.ProxyDrainDelay > maxDrainDelay {
		errs = append(errs, fmt.Errorf("proxy-drain-delay %s: must be 0s to %s", c.ProxyDrainDelay, maxDrainDelay))
	}
	if c.NodeHeartbeat < 100*time.Millisecond || c.NodeHeartbeat > time.Minute {
		errs = append(errs, fmt.Errorf("node-heartbeat %s: must be 100ms to 1m", c.NodeHeartbeat))
	}
	if c.NodeDownAfter <= missedHeartbeats*c.NodeHeartbeat {
		errs = append(errs, fmt.Errorf("node-down-after %s: must be more than %d times node-heartbeat (%s)", c.NodeDownAfter, missedHeartbeats, c.NodeHeartbeat))
	}
	if c.EventRetention <= 0 || c.MaxEvents <= 0 {
		errs = append(errs, fmt.Errorf("events-kept %s and events-kept-count %d: must be more than 0", c.EventRetention, c.MaxEvents))
	}
	return errors.Join(errs...)
}

func (c *Config) validateAudit() error {
	var errs []error
	if c.AuditRetention < time.Hour {
		errs = append(errs, fmt.Errorf("audit-kept %s: must be at least 1h", c.AuditRetention))
	}
	if c.AuditSize < minAuditSize {
		errs = append(errs, fmt.Errorf("audit-size %s: must be at least 16MiB", c.AuditSize.String()))
	}
	if path, ok := strings.CutPrefix(c.AuditTo, "file:"); !slices.Contains([]string{"", "stdout", "syslog"}, c.AuditTo) && (!ok || !filepath.IsAbs(path)) {
		errs = append(errs, fmt.Errorf("audit-to %q: expected file:/PATH, stdout or syslog", c.AuditTo))
	}
	return errors.Join(errs...)
}

func (c *Config) validateSignOn() error {
	var errs []error
	if _, err := c.Grants(); err != nil {
		errs = append(errs, fmt.Errorf("oidc-roles %w", err))
	}
	errs = append(errs, c.validateOIDC())
	if u, err := url.Parse(c.AuthCallbackURL); c.AuthCallbackURL != "" && (err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http") {
		errs = append(errs, errors.New("auth-callback-url: expected https://HOST/PATH, or http:// on a trusted network")) // the URL may contain a secret
	}
	if u, err := url.Parse(c.OIDCIssuer); c.OIDCIssuer != "" && (err != nil || u.Host == "" || u.Scheme != "https" && !isLoopback(u.Hostname())) {
		errs = append(errs, fmt.Errorf("oidc-issuer %q: expected an https URL", c.OIDCIssuer))
	}
	return errors.Join(errs...)
}
