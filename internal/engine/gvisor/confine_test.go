package gvisor

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/fileserver"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/confine/confinetest"
)

func TestProcessesMatchTheSecurityModel(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s := mounted(t, p, wires{}, e, engine.Mount{Dir: t.TempDir(), Path: "/data"})
	copier, err := bases.NewWriter(t.Context(), e.program, t.TempDir(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer copier.Close()
	files, err := fileserver.Receive(t.Context(), e.program, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = files.Wait() }()
	guests, err := e.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	confinetest.Check(t, "runsc-sandbox", guests[0].PID)
	confinetest.Check(t, "cloister-mounts", recordedServers(e.bundle(s.ID))[0])
	confinetest.Check(t, fileserver.Name, files.OS().Pid)
	byName := map[string]int{}
	for _, pid := range cgroup.Descendants(os.Getpid()) {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		name, _, _ := strings.Cut(string(line), "\x00")
		byName[name] = pid
	}
	for _, pid := range []int{guests[0].PID, recordedServers(e.bundle(s.ID))[0], files.OS().Pid, byName["cloister-bases"]} {
		if env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)); !strings.Contains(string(env), "GOMAXPROCS=") {
			t.Errorf("process %d has threads for all of the host's CPUs: its environment is %q, %v", pid, env, err)
		}
	}
	for _, name := range []string{"cloister-bases", sentryproto.LauncherName} {
		confinetest.Check(t, name, byName[name])
	}
}
