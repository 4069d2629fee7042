package packaging_test

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/test/harness"
)

// tree is a directory with some of the project's scripts, without a git history. Its directory fake comes first in the PATH.
type tree struct {
	t   *testing.T
	dir string
	// user runs the commands. Nil means the test's own user.
	user *syscall.SysProcAttr
}

func newTree(t *testing.T, files ...string) tree {
	t.Helper()
	tr := tree{t: t, dir: t.TempDir()}
	for _, name := range files {
		text, err := os.ReadFile(filepath.Join("..", name))
		if err != nil {
			t.Fatal(err)
		}
		tr.write(name, string(text))
	}
	return tr
}

func (tr tree) write(name, text string) {
	tr.t.Helper()
	path := filepath.Join(tr.dir, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o755)); err != nil {
		tr.t.Fatal(err)
	}
}

func (tr tree) fake(program, script string) {
	tr.t.Helper()
	tr.write("fake/"+program, "#!/bin/bash\n"+script+"\n")
}

// want runs a shell command, and compares its exit code, and its output with a pattern.
func (tr tree) want(command string, code int, pattern string) {
	tr.t.Helper()
	cmd := exec.CommandContext(tr.t.Context(), "bash", "-c", command)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = tr.dir, []string{"PATH=" + tr.dir + "/fake:/usr/bin:/bin", "HOME=" + tr.dir + "/home"}, tr.user
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !regexp.MustCompile(pattern).Match(out) {
		tr.t.Errorf("%s: %v, want exit code %d and %s in:\n%q", command, err, code, pattern, out)
	}
}

func TestProgress(t *testing.T) {
	tr := newTree(t, "packaging/progress")
	// The step ends only once its progress has been shown.
	tr.fake("step", `echo 'go: downloading a v1'; echo net/http; echo fmt; printf 'half '; until grep -q '2 packages' out; do sleep 0.1; done; printf 'a line'; exit 3`)
	tr.want(`PROGRESS_INTERVAL=1 packaging/progress Title step >out 2>&1; echo $?; cat out`, 0, `(?s)^3\n\[ +\d+s\] Title\n.*\] Title: 2 packages compiled\n.*half a line\n`)
	tr.want(`rm out; TERM=xterm script -qfec 'packaging/progress Title step' out`, 3, `^(\r\x1b\[K\[ +\d+s\] Title[^\r\n]*)+\r\x1b\[Khalf a line\r\n(\r\x1b\[K[^\r\n]*)+\r\n$`)
}

func TestMissingPartsWarnOrFail(t *testing.T) {
	tr := newTree(t, "packaging/first-sentry", "web/build")
	tr.want("packaging/first-sentry build out", 0, "^warning: .*git fetch --unshallow")
	tr.want("REQUIRE_ALL=1 packaging/first-sentry build out", 1, "lacks the source")
	tr.want("echo digest >out.sha256; REQUIRE_ALL=1 packaging/first-sentry build out", 1, "lacks the source") // out.gz is missing
	const withoutNPM = "mkdir -p few; ln -sf $(type -P bash dirname) few; PATH=$PWD/few "
	tr.want(withoutNPM+"web/build", 0, "^warning: npm")
	tr.want(withoutNPM+"REQUIRE_ALL=1 web/build", 1, "needs npm")
}

func TestOnlyCompleteBuildsHaveTheOlderSentry(t *testing.T) {
	tr := newTree(t, "Makefile", "packaging/toolchain", "packaging/progress", "go.mod", "internal/cli/version.go", "packaging/chart/Chart.yaml")
	tr.fake("go", `[ "$1" != build ] || echo "compiled $*"`)
	tr.write("packaging/first-sentry", "#!/bin/sh\necho \"older sentry, required: $REQUIRE_ALL.\"\n")
	const build = "make --assume-old=guest --assume-old=sentry --assume-old=console "
	tr.want(build+"lean", 0, `^\[.*Building bin/cloister\ncompiled .*\n$`)
	tr.want(build+"build", 0, `(?s)older sentry, required: \..*compiled`)
	tr.want(build+"complete", 0, `(?s)older sentry, required: 1\..*compiled`)
}

// TestUpAndInstall runs both scripts with programs that only print their arguments. The file old stands for data of 0.2.
func TestUpAndInstall(t *testing.T) {
	harness.NeedRoot(t)
	tr := newTree(t, "packaging/up", "packaging/install", "packaging/progress")
	for _, quiet := range []string{"fake/go", "web/build", "test/script/install-deps"} {
		tr.write(quiet, "#!/bin/sh\n")
	}
	tr.fake("make", `echo "make ${*: -1}"`)
	tr.fake("systemctl", "[ -e enabled ]")
	tr.write("bin/prefetch", "#!/bin/sh\n[ -e old ]\n")
	tr.write("bin/cloister", "#!/bin/sh\necho cloister $*\n[ ! -e unmounted ] || { mv unmounted old; exit 6; }\n")
	const withSystemd = `unshare --mount sh -ec 'mount -t tmpfs none /run; mkdir -p /run/systemd/system; "$@"' sh `
	tr.want(withSystemd+"packaging/up --data-dir '/a b'", 0, `(?s)make lean\n.*cloister up --detach --replace --reload --data-dir /a b\n.*reboot.*make install UP_FLAGS='--data-dir /a b'\n$`)
	tr.want("touch enabled; "+withSystemd+"packaging/install", 0, `(?s)make lean\n.*cloister up --detach --replace --reload --service\n$`)
	tr.want("touch unmounted; packaging/up", 0, `(?s)make lean\n.*cloister up.*make build\n.*cloister up`)
	tr.want("packaging/up 2>&1 | grep -E '^(make|cloister)'", 0, `^make prefetch\nmake sentry\nmake build\ncloister up[^\n]*\n$`)
	tr.want("chown 4321 .; SUDO_UID=4321 "+withSystemd+"packaging/install", 0, `^cloister up --service\n$`) // as with `sudo make install`
}

func TestInstallDepsRemovesNothing(t *testing.T) {
	tr := newTree(t, "test/script/install-deps")
	tr.fake("dpkg-query", `[[ $* =~ (runc|containerd|ufw)$ ]] || echo 'install ok installed'`)
	tr.fake("runc", "")
	tr.fake("containerd", "")
	tr.fake("getent", "echo 127.0.0.1")
	tr.fake("apt-get", `echo "$*" >>calls; case $* in update*) ;; *--simulate*) echo 'Remv iptables-persistent [1.0]' ;; *--no-remove*) exit 100 ;; esac`)
	tr.want("test/script/install-deps kubernetes", 1, "^installing ufw\n.*apt would remove iptables-persistent")
	tr.want("grep ^install calls | grep -vc -e --no-remove -e --simulate", 1, "^0\n$")
}

// TestRootLeavesNoFiles runs a command that fails, and one that is interrupted. Its sudo uses the user's capability to change IDs.
func TestRootLeavesNoFiles(t *testing.T) {
	harness.NeedRoot(t)
	const uid = 4321
	tr := newTree(t, "test/script/as-root")
	tr.fake("go", `case $2 in GOROOT) echo "$HOME/goroot" ;; *) echo "$HOME/$2" ;; esac`)
	tr.fake("sudo", `while [[ $1 == --* ]]; do shift; done; PATH=/usr/bin:/bin HOME=/root exec setpriv --reuid=0 --regid=0 --clear-groups "$@"`)
	tr.write("home/goroot/bin/tool", "#!/bin/sh\nmkdir -p bin/$1 $GOCACHE/$1 $GOMODCACHE/$1/read-only; chmod 555 $GOMODCACHE/$1; echo $(id -u) $HOME\n")
	tr.want("chmod 711 ..; chown -R "+strconv.Itoa(uid)+" .; chmod 700 .; mkdir data", 0, "^$")
	tr.user = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}, AmbientCaps: []uintptr{unix.CAP_SETUID, unix.CAP_SETGID}}
	tr.want("test/script/as-root sh -c 'tool failed; exit 7'", 7, "^0 /root\n$")
	tr.want("test/script/as-root sh -c 'tool killed; kill -TERM $PPID'; true", 0, "^0 /root\n")
	var ofRoot []string
	err := fs.WalkDir(os.DirFS(tr.dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		if st, ok := info.Sys().(*syscall.Stat_t); ok && st.Uid == 0 {
			ofRoot = append(ofRoot, name)
		}
		return nil
	})
	if got := strings.Join(ofRoot, " "); err != nil || got != "data" {
		t.Errorf("files of root: %q, %v; want only the directory that stands for a daemon's data", got, err)
	}
}
