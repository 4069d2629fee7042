// Package servers_test starts storage servers out of Debian's packages, and runs the tests of test/hosts/volumes against them, in emulated machines
// where they need a client in the kernel. They are made with the tag emulated alone: `make servers`.
package servers_test
