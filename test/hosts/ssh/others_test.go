package ssh_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// addPython copies the host's Python into a tree that has its shared libraries.
func addPython(tb testing.TB, tree string) {
	tb.Helper()
	const script = `lib=$(/usr/bin/python3 -c 'import os; print(os.path.dirname(os.__file__))')
		tar -ch --exclude=__pycache__ --exclude=test --exclude='config-*' /usr/bin/python3 "$lib" | tar -xC "$0"`
	if out, err := exec.Command("sh", "-ec", script, tree).CombinedOutput(); err != nil {
		tb.Fatalf("%v: %s", err, out)
	}
}

func (w workstation) otherClients(t *testing.T) {
	w = w.create(t, "")
	w.run(t, `ssh-keygen -qt ed25519 -N '' -f key`)
	t.Run("paramiko", w.paramiko)
	t.Run("ansible", w.ansible)
	t.Run("without a shell", w.withoutShell)
	t.Run("variables", w.variables)
}

func (w workstation) paramiko(t *testing.T) {
	w.want(t, `/usr/bin/python3 - <<END
import paramiko
host = paramiko.SSHConfig.from_path("config").lookup("$BOX")
for login in {"key_filename": "key"}, {"pkey": paramiko.RSAKey.generate(2048)}, {"password": ""}:
    with paramiko.SSHClient() as c:
        c.set_missing_host_key_policy(paramiko.AutoAddPolicy())
        c.connect("$BOX", sock=paramiko.ProxyCommand(host["proxycommand"]), **login)
        out = c.exec_command("id -un; exit 3")[1]
        print(out.read().decode().strip(), out.channel.recv_exit_status(), end=" ")
        if "password" in login:
            files = c.open_sftp()
            files.put("data", "sent")
            files.get("sent", "received")
END
cmp data received`, "user 3 user 3 user 3")
}

// ansible uses a shared connection, SFTP and a terminal.
func (w workstation) ansible(t *testing.T) {
	w = w.with("LC_ALL=C.UTF-8", "ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3", "ANSIBLE_SSH_TRANSFER_METHOD=sftp", "ANSIBLE_SSH_CONTROL_PATH=shared")
	w.run(t, `trap 'ssh -S shared -O exit $BOX || true' EXIT
		ansible all -i $BOX, -m copy -a 'src=data dest=copied'; ssh $BOX cat copied | cmp - data`)
}

// withoutShell splits the proxy command as VSCodium does, which knows only double quotes.
func (w workstation) withoutShell(t *testing.T) {
	must(t, os.Symlink(w.Server.DataDir(), filepath.Join(w.dir, "a b")))
	must(t, os.WriteFile(filepath.Join(w.dir, "start.py"), []byte(`import os, shlex
line = open("spaced").read().split("ProxyCommand")[1]
lexer = shlex.shlex(line.replace("%r", "root").replace("%h", os.environ["BOX"]), posix=True)
lexer.quotes, lexer.whitespace_split = '"', True
words = list(lexer)
os.execv(words[0], words)
`), 0o600))
	w.want(t, `cloister --data-dir 'a b' ssh-config >spaced; ssh -o 'ProxyCommand python3 start.py' $BOX id -un; ssh -F spaced $BOX id -un`, "root\nuser")
}

// variables compares the names of the variables with those that OpenSSH sets, and the number of words in their values.
func (w workstation) variables(t *testing.T) {
	w.Server.SSH(harness.User{Name: "root", Password: "unused"})
	openSSH := "-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -i " + w.Server.UserKey("root") + " root@127.0.0.1"
	for _, terminal := range []string{"-T", "-tt"} {
		list := func(host string) []string {
			return strings.Fields(w.run(t, "ssh "+terminal+" "+host+` env | awk '{sub(/=[^ ]*/, ""); print $1 "/" NF}'`))
		}
		got, want := list("$BOX"), list(openSSH)
		if !slices.Contains(want, "SSH_CLIENT/3") {
			t.Fatalf("OpenSSH has set only %q", want)
		}
		for _, name := range want {
			if !slices.Contains(got, name) && !strings.HasPrefix(name, "CLOISTER_") { // the harness marks its processes
				t.Errorf("ssh %s: %s is not in %q", terminal, name, got)
			}
		}
	}
	w.create(t, "--env SHLVL=2").want(t, `ssh $BOX 'echo export A=1 >.bashrc'; ssh $BOX 'echo $A'`, "1")
}
