// Package servers_test starts storage servers from Debian packages and runs the tests of test/hosts/volumes against them. Tests that need a
// kernel client run in emulated VMs. The package needs the build tag emulated; run it with `make test-full SUITES=storage`.
package servers_test
