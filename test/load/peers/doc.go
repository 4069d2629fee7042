// Package peers compares Cloister with other runtimes on the time to start a sandbox and finish its first command. The runtimes alternate
// in one run, on the same root file system: `runsc run` (from the gVisor version of 0.3), `runc run` and `podman run`. Runtimes that are not
// installed are skipped.
//
//	sudo apt-get install runc && make load-peers
//
// BenchmarkRestores compares resuming a paused sandbox with `runsc restore` of a minimal program that only sleeps. The time that gVisor
// takes to decode that program's kernel state is the lower bound of a resume. BenchmarkFloors measures the lower bounds of a command and of
// a start, which are the startup times of a process and of a Go runtime in gVisor. It also measures each runtime's throughput of creates
// and kills with the whole host available.
//
// The other runtimes use a plain directory and no network. Cloister is measured through the public API and proxy, with a network. The
// benchmarks need root and an otherwise idle host, and clean up after themselves.
package peers
