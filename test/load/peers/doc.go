// Package peers compares the time until a first command has ended in a new sandbox with that of other runtimes, in turn in one run on the same root file
// system: `runsc run`, built from the version of gVisor that we use, `runc run`, and `podman run`. One that the machine lacks is left out.
//
//	sudo apt-get install runc && make load-peers
//
// BenchmarkRestores does the same for a paused sandbox and what `runsc restore` makes of the smallest thing that can be paused: a program that sleeps. How long
// gVisor decodes the kernel of that is the floor of a resume. BenchmarkFloors has the floors of a command and of a start, a process and a Go runtime that start
// in gVisor, and how many sandboxes each runtime makes and ends when it has the whole machine.
//
// The others read a directory and set up no network; ours runs through the public API and proxy, with a network. It needs root and a machine that does
// nothing else, and leaves nothing behind.
package peers
