package ssh_test

import (
	"bufio"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/guest/pty"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestSSH runs on a cluster whose node is behind NAT.
func TestSSH(t *testing.T) {
	w := newWorkstation(t, harness.Shape{Hidden: 1, Flags: append(harness.ContainerFlags(), "--idle-cpu", "0", "--node-heartbeat", "300ms")})
	for _, engine := range []string{"gvisor", "container"} {
		t.Run(engine, func(t *testing.T) { w.create(t, "--engine "+engine).useClients(t) })
	}
	t.Run("other clients", w.otherClients)
	t.Run("bad input", w.badInput)
	t.Run("revocation", w.revocation)
	t.Run("activity", w.activity)
	t.Run("origin of forwards", w.forwardOrigin)
	t.Run("pause", w.pause)
	t.Run("full disk", w.fullDisk)
}

func TestSSHOnQEMU(t *testing.T) {
	harness.NeedRoot(t)
	kernel := emulator.Package(t, "amd64", "linux-image-cloud-amd64")
	w := newWorkstation(t, harness.Shape{AllInOne: true, Flags: []string{"--kernel-dir", kernel, "--pool-min", "0", "--pool-max", "0"}})
	w.SetCPUWeight(8) // an emulated boot must finish within one request
	w.create(t, "--engine qemu").useClients(t)
}

// TestSSHWithTheOldestAgent upgrades a cluster while a sandbox of the oldest release runs.
func TestSSHWithTheOldestAgent(t *testing.T) {
	harness.NeedRoot(t)
	w := newWorkstation(t, harness.Shape{Nodes: 1, Program: harness.Released(t)}).create(t, "")
	for _, m := range []*harness.Machine{w.Nodes[0], w.Server} {
		m.Signal(unix.SIGTERM)
		m.Use(harness.Binary(t))
	}
	w.Server.Again()
	w.Nodes[0].Again()
	w.run(t, "until ssh $BOX true; do sleep 0.2; done") // the node has reconnected
	t.Run("commands", w.commands)
	t.Run("files", w.files)
	t.Run("forwards", w.forwards)
}

func (w workstation) useClients(t *testing.T) {
	t.Helper()
	t.Run("commands", w.commands)
	t.Run("terminal", w.terminal)
	t.Run("files", w.files)
	t.Run("forwards", w.forwards)
}

func (w workstation) commands(t *testing.T) {
	w.want(t, `for i in 1 2 3; do ssh $BOX printf x & done; wait`, "xxx") // the first connections share the installation
	w.want(t, `ssh $BOX 'echo $(id -un) $PWD $E2B_SANDBOX_ID' 2>&1`, "user /home/user "+w.id)
	w.want(t, `ssh -o 'SetEnv A=b' root@$BOX 'echo $(id -u) $PWD $A'`, "0 /root b")
	w.want(t, `ssh $BOX 'echo out; echo err >&2; exit 3' 2>err || echo $? $(cat err)`, "out\n3 err")
	w.want(t, `ssh $BOX 'kill -9 $$' || echo $?`, "137")
	w.want(t, `echo 'echo $0; exit 4' | ssh -T $BOX || echo $?`, "-bash\n4") // as an editor starts its server
	w.want(t, `ssh $BOX yes | head -1`, "y")
	w.want(t, `yes | ssh $BOX head -1`, "y")
	w.run(t, `ssh $BOX cat <data | cmp - data`)
	w.want(t, `cloister sandbox ssh $ID -u root -- 'id -u; exit 5' || echo $?`, "0\n5")
}

func (w workstation) terminal(t *testing.T) {
	master, slave, err := pty.Open()
	must(t, err)
	defer func() { _ = master.Close() }()
	must(t, pty.Resize(master, &unix.Winsize{Row: 31, Col: 91}))
	cmd := w.command(t, "stty erase ^H; exec ssh $BOX")
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr.Setctty = slave, slave, slave, true
	must(t, cmd.Start())
	must(t, slave.Close())
	j := job{cmd, master, bufio.NewScanner(master)}
	j.send(t, "stty -a; echo $TERM $(stty size) >$SSH_TTY\n")
	j.await(t, "erase = ^H")
	j.await(t, "xterm 31 91")
	must(t, pty.Resize(master, &unix.Winsize{Row: 40, Col: 120}))
	j.send(t, "while [[ $(stty size) = 31* ]]; do sleep 0.1; done; stty size; sleep 999 & exit 7\n")
	j.await(t, "40 120")
	j.exits(t, 7)

	w.want(t, `ssh -tt $BOX head -c 100000 /dev/zero | wc -c`, "100000")
	j = w.start(t, `ssh -tt $BOX peer serve unix interrupted`, "ready")
	j.send(t, "\x03")
	j.exits(t, 130)
	j = w.start(t, `ssh -tt $BOX 'trap ">hangup; exit" HUP; echo ready; while :; do sleep 0.1; done'`, "ready")
	must(t, j.Cancel())
	w.run(t, `ssh $BOX 'until [ -e hangup ]; do sleep 0.1; done'`)
	j = w.start(t, `ssh -tt $BOX 'set -m; echo $$ >leader; sh -c "echo ready; exec sleep 60"; sleep 60'`, "ready") // a job has the terminal
	must(t, j.Cancel())
	w.run(t, `ssh $BOX 'for i in {1..300}; do [ -e /proc/$(cat leader) ] || exit 0; sleep 0.1; done; exit 1'`)
}

func (w workstation) files(t *testing.T) {
	w.dir = t.TempDir()
	w.run(t, `mkdir -p tree/sub; cp ~/data tree; echo true >'tree/sub/a b'; chmod 750 tree/sub/*; touch -d @1000000000 tree/sub/*`)
	w.want(t, `scp -rp tree $BOX:; scp -rp $BOX:~/tree copy; diff -r tree copy; stat -c '%a %Y' copy/sub/*`, "750 1000000000")
	w.want(t, `scp tree/sub/* $BOX:tree/data; scp -O $BOX:tree/data short; cat short`, "true")
	w.run(t, `sftp -vvv -b /dev/null $BOX 2>log; grep 261120 log`) // the client has received the limits
	w.fails(t, `scp short $BOX:/etc/passwd`, "Permission denied")
	w.run(t, `head -c 1000 ~/data >part
		printf '%s\n' 'mkdir d' 'put part d/a' 'reput tree/data d/a' 'rename d/a d/b' 'ln -s b d/c' 'ls -l d' df 'get d/c got' 'rm d/*' 'rmdir d' | sftp -b - $BOX
		cmp got ~/data`)
	w.run(t, `rsync -a tree/ $BOX:synced; rsync -a $BOX:synced/ back; diff -r tree back`)
	w.want(t, `ssh $BOX git init -q --bare -b main repo; cd tree/sub; git init -q -b main; git add .
		git -c user.name=Ada -c user.email=ada@example.com commit -qm first
		git push -q $BOX:repo main; git clone -q $BOX:repo clone; cat clone/*`, "true")
}

// forwards uses servers that listen only on loopback, and respond only after a half-close.
func (w workstation) forwards(t *testing.T) {
	w.dir = t.TempDir()
	w.start(t, `peer serve tcp 127.0.0.1:7000`, "ready")
	w.start(t, `ssh -L ./local:/tmp/inside -R /tmp/outside:127.0.0.1:7000 $BOX peer serve unix /tmp/inside`, "ready")
	j := w.start(t, `ssh -MS master -o 'LogLevel INFO' -L 7001:localhost:8000 -D 7002 -R 8001:127.0.0.1:7000 $BOX peer serve tcp 127.0.0.1:8000`, "ready")
	w.start(t, `exec cloister sandbox forward $ID 7003:8000`, "127.0.0.1:7003")
	for _, client := range []string{
		"peer call tcp 127.0.0.1:7001", "peer call tcp localhost:8000 127.0.0.1:7002", "peer call tcp 127.0.0.1:7003", "peer call unix local",
		"cloister sandbox connect $ID 8000", "ssh -S master $BOX peer call tcp 127.0.0.1:8001", "ssh -S master $BOX peer call unix /tmp/outside",
	} {
		w.run(t, "set -o pipefail; "+client+" <~/data | cmp - ~/data")
	}
	w.want(t, `echo in | ssh -S master $BOX 'exec >/dev/null 2>&1; cat; sleep 0.3; exit 3' || echo $?`, "3")
	w.fails(t, `peer call tcp localhost:49983 127.0.0.1:7002`, "socks connect")
	j.await(t, "only through the proxy")
	w.want(t, `port=$(ssh -S master -O forward -R 0:127.0.0.1:7000 $BOX); echo hello | ssh -S master $BOX peer call tcp 127.0.0.1:$port`, "hello")
	w.run(t, `ssh -S master -O cancel -R 8001:127.0.0.1:7000 $BOX; ssh -S master -O forward -R 8001:127.0.0.1:7009 $BOX`) // the port is free again
	w.want(t, `ssh-agent sh -c 'ssh $BOX ssh-add -l; ssh -A $BOX ssh-add -l; true'`, "The agent has no identities.")
}
