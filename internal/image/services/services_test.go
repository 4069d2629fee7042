package services

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/image/tree"
)

func withUnits(t *testing.T, units map[string]string) *tree.Tree {
	t.Helper()
	root := tree.New(tree.DefaultLimits())
	for name, text := range units {
		for _, dir := range []string{"/lib/systemd/system/", "/etc/systemd/system/multi-user.target.wants/"} {
			if err := root.WriteFile(dir+name+".service", []byte("[Service]\n"+text+"\n"), tree.Attr{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	return root
}

func TestOrderAndSkips(t *testing.T) {
	root := withUnits(t, map[string]string{
		"app": "After=db.service\nExecStart=x", "db": "After=app.service\nExecStart=x", "empty": "", "masked": "ExecStart=x",
		"systemd-x": "ExecStart=x", "instance": "ExecStart=x %i", "unmet": "ConditionPathExists=/x\nExecStart=x",
	})
	if err := root.Symlink("/dev/null", "/etc/systemd/system/masked.service", tree.Attr{}); err != nil {
		t.Fatal(err)
	}
	var started []string
	for _, s := range Find(root) {
		if s.Skipped == "" {
			started = append(started, s.Name)
		}
	}
	if !slices.Equal(started, []string{"db", "app"}) {
		t.Errorf("got %v", started)
	}
}

func TestUnitCommand(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "env"), []byte("# comment\nB=3 4\nC=\"5\""), 0o600); err != nil {
		t.Fatal(err)
	}
	text := strings.ReplaceAll(`Type=oneshot
Environment="A=1 2"
EnvironmentFile=DIR/env
EnvironmentFile=-DIR/missing
WorkingDirectory=DIR
ExecStartPre=-false
ExecStartPre=ls
ExecStart=printf [%%s] $A ${B} \
  x${C} "it's; *" $$A ${LOGNAME}`, "DIR", dir)
	t.Setenv("LOGNAME", "builder")
	out, err := exec.CommandContext(t.Context(), "sh", "-c", Find(withUnits(t, map[string]string{"x": text}))[0].Command).CombinedOutput()
	if want := "env\n[1][2][3 4][x5][it's; *][$A][root]"; err != nil || string(out) != want {
		t.Errorf("got %q, %v; want %q", out, err, want)
	}
}

func FuzzUnit(f *testing.F) {
	f.Add("User=u\nEnvironment=\"A=b c\"\nStateDirectory=d\nExecStart=-x 'y ${A}' \\\n $A")
	f.Fuzz(func(t *testing.T, text string) {
		if found := Find(withUnits(t, map[string]string{"x": text})); len(found) != 1 || (found[0].Command == "") == (found[0].Skipped == "") {
			t.Errorf("got %+v, want either a command or a reason", found)
		}
	})
}

// TestDockerCE has the layout of Docker's own packages, whose unit needs socket activation and a separate containerd.
func TestDockerCE(t *testing.T) {
	root := withUnits(t, map[string]string{"docker": "Requires=docker.socket\nExecStart=/usr/bin/dockerd -H fd://", "containerd": "ExecStart=containerd"})
	if err := root.WriteFile("/usr/bin/dockerd", nil, tree.Attr{}); err != nil {
		t.Fatal(err)
	}
	if found := Find(root); len(found) != 1 || !strings.Contains(found[0].Command, startDocker) {
		t.Errorf("got %+v, want only Docker, without its unit", found)
	}
}

// TestSearchPath checks that a directory at the start of PATH provides the service's program, but none of those that start it.
func TestSearchPath(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"app", "getent", "cut", "env", "setsid", "sleep"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\necho "+name+" >&2\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", Find(withUnits(t, map[string]string{"x": "ExecStart=app"}))[0].Command)
	cmd.Env = []string{"PATH=" + dir + ":/usr/bin:/bin"}
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "app\n" {
		t.Errorf("programs that ran from the directory: %q, %v; want only app", out, err)
	}
}
