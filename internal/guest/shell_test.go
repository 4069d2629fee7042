package guest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"
)

func TestFallbackShell(t *testing.T) {
	sh, err := exec.LookPath("sh")
	must(t, err)
	image := func(programs ...string) string {
		dir := t.TempDir()
		for _, name := range programs {
			must(t, os.Symlink(sh, filepath.Join(dir, name)))
		}
		return dir
	}
	for name, test := range map[string]struct {
		programs []string
		args     []string
		path     string
		want     []string
	}{
		"command":             {[]string{"sh", "ash"}, []string{"-l", "-c", "ls -l"}, "sh", []string{"-sh", "-c", "ls -l"}},
		"terminal":            {[]string{"ash"}, []string{"-i", "-l"}, "ash", []string{"-sh", "-i"}},
		"several in one":      {[]string{"sh"}, []string{"-lc", "x", "-l"}, "sh", []string{"-sh", "-c", "x", "-l"}},
		"no login":            {[]string{"sh"}, []string{"--norc", "-c", "x"}, "sh", []string{"sh", "-c", "x"}},
		"script":              {[]string{"busybox"}, []string{"--login", "--", "-l"}, "busybox", []string{"-sh", "--", "-l"}},
		"bash somewhere else": {[]string{"bash", "sh"}, []string{"-l", "-c", "x"}, "bash", []string{"/bin/bash", "-l", "-c", "x"}},
	} {
		dir := image(test.programs...)
		path, argv, err := otherShell(test.args, dir)
		if diff := cmp.Diff(test.want, argv); err != nil || path != filepath.Join(dir, test.path) || diff != "" {
			t.Errorf("%s: %s, %v (-want +got):\n%s", name, path, err, diff)
		}
	}
	if _, _, err := otherShell(nil, image("python3")); err == nil || !strings.Contains(err.Error(), "no shell") {
		t.Errorf("an image without a shell: %v", err)
	}
}

func TestLongArguments(t *testing.T) {
	a := newAgent(t)
	for _, script := range []string{"# " + strings.Repeat("x", maxArgument)} {
		stream, err := a.proc.Start(t.Context(), bash(script))
		must(t, err)
		if stream.Receive() {
			t.Error("the process started despite the long argument")
		}
		wantCode(t, stream.Err(), connect.CodeInvalidArgument, "argument list too long")
		_ = stream.Close()
	}
}

func TestFallbackShellSkipsWritableFiles(t *testing.T) {
	shared, system := t.TempDir(), t.TempDir()
	must(t, os.Chmod(shared, 0o777))
	for _, path := range []string{shared + "/bash", shared + "/sh", system + "/sh"} {
		must(t, os.Symlink("/bin/sh", path))
	}
	if path, _, err := otherShell(nil, shared+":"+system); err != nil || path != system+"/sh" {
		t.Errorf("got %s, %v; want the shell in %s", path, err, system)
	}
}
