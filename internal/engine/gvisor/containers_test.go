package gvisor

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
)

// TestFirstProcessIgnoresSignals sends fatal signals to the first process of a PID namespace, before and after a restore.
func TestFirstProcessIgnoresSignals(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, booted := p.servingIn(t, e, 0)
	dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	_, restored := p.startRestored(t, e, s, dir, 1)
	for _, w := range []wire{booted, restored} {
		if got, want := w.ask(t, "signal-container"), "<nil> <nil> <nil> user defined signal 1; signal: killed"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestCgroupsAcceptResourceFlags uses the files that container engines need for their resource flags, before and after a restore.
func TestCgroupsAcceptResourceFlags(t *testing.T) {
	const root = "/sys/fs/cgroup/"
	p := newTestEnv(t)
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	want := func(command, want string) {
		t.Helper()
		if got := w.ask(t, command); got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
	want("mount-cgroups", "<nil>")
	want("mkdir "+root+"a", "<nil>")
	want("put "+root+"cgroup.subtree_control +memory +cpuset", "<nil>")
	want("put "+root+"a/memory.low 4096", "<nil>")
	for n := range 2 {
		want("cat "+root+"cpuset.cpus.effective", "0-1")
		want("cat "+root+"cpuset.mems.effective", "0")
		want("cat "+root+"a/memory.low", "4096")
		want("cat "+root+"a/memory.high", "max")
		want("mkdir "+root+"b", "<nil>")
		for name, initial := range map[string]string{"memory.min": "0", "memory.low": "0", "memory.swap.high": "max", "memory.swap.max": "max"} {
			path := root + "b/" + name
			want("cat "+path, initial)
			want("put "+path+" 64M", "<nil>")
			want("put "+path+" much", "write "+path+": invalid argument")
			want("cat "+path, "67108864")
		}
		want("rm "+root+"b", "<nil>")
		dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
		s, w = p.startRestored(t, e, s, dir, n+1)
	}
}
