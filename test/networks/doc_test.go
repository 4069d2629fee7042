// Package networks_test runs the sandbox network tests in a VM with the kernel of the host's Debian release. That kernel includes
// WireGuard, and may accept fewer nftables features than the host's. Run it with `make test-full SUITES=networks`.
package networks_test
