package ssh_test

import (
	"context"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

const (
	holdOpen = `ssh $BOX 'echo ready; cat'`
	// sshFailed is the exit code of ssh for its own errors.
	sshFailed = 255
)

func (w workstation) badInput(t *testing.T) {
	w = w.create(t, "")
	w.fails(t, `ssh missing.cloister true`, "not found")
	w.fails(t, `ssh ada@$BOX true`, "invalid username: 'ada'")
	w.fails(t, `cloister sandbox ssh -u "a'\$(id) %h\\" $ID true`, `invalid username: 'a'$(id) %h\'`)
	w.want(t, `echo "User \"a'b\"" | cat - config >quoted; ssh -F quoted -G $BOX >options; grep -c ^proxycommand options || true`, "0")
	w.fails(t, `cloister sandbox connect $ID 8000`, "nothing listens on port 8000")
	w.fails(t, `cloister sandbox connect $ID 49983`, "only through the proxy")
	w.fails(t, `cloister sandbox forward $ID 3000`, "selects a free local port")
	w.fails(t, `cloister sandbox forward $ID`, "at least one port")
	w.fails(t, `ssh -o 'ExitOnForwardFailure yes' -R 49999:127.0.0.1:7000 $BOX true`, "forwarding failed")
}

func (w workstation) revocation(t *testing.T) {
	w = w.create(t, "")
	key, err := w.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "laptop", Role: "sandboxes"})
	must(t, err)
	holder := w.with("HOME="+t.TempDir(), "E2B_API_KEY="+key.Secret)
	holder.run(t, `E2B_API_URL=http://127.0.0.1:3000 cloister ssh-config >~/config; ! grep $E2B_API_KEY ~/config`)
	shell := holder.start(t, `ssh $BOX peer serve tcp :8000`, "ready")
	tcp := holder.start(t, `echo ready; cloister --api-url http://127.0.0.1:3000 sandbox connect $ID 8000`, "ready")
	for _, route := range []string{"ssh", "ports/{port}"} {
		w.Wait("the audit record of the open connection to "+route, func(ctx context.Context) bool {
			records, err := w.Client().ListAudit(ctx, client.ListAuditOptions{Key: "laptop", Operation: "GET /v1/sandboxes/{id}/" + route, Outcome: "done"})
			return err == nil && len(records) == 1
		})
	}
	must(t, w.Client().RevokeKey(t.Context(), key.ID))
	shell.exits(t, sshFailed)
	tcp.exits(t, 1)
	holder.fails(t, `ssh $BOX true`, "API key")
}

func (w workstation) activity(t *testing.T) {
	busy, idle := w.create(t, "--idle --auto-pause"), w.create(t, "--idle --auto-pause --auto-resume")
	idle.run(t, `cloister sandbox pause $ID; ssh $BOX true`)
	j := busy.start(t, holdOpen, "ready")
	busy.run(t, `cloister sandbox timeout $ID 1s`)
	idle.run(t, `cloister sandbox timeout $ID 2s`)
	idle.awaitPause()
	j.send(t, "still connected\n")
	j.await(t, "still connected")
	must(t, j.Cancel())
	busy.awaitPause()
	busy.fails(t, `ssh $BOX true`, "is paused")
	busy.fails(t, `cloister sandbox connect $ID 8000`, "is paused")
}

func (w workstation) awaitPause() {
	w.Wait("the idle timeout", func(ctx context.Context) bool {
		s, err := w.Client().GetSandbox(ctx, w.id)
		return err == nil && s.State == "paused"
	})
}

// forwardOrigin checks that a forward starts in the sandbox, which cannot reach the server's loopback.
func (w workstation) forwardOrigin(t *testing.T) {
	w = w.create(t, "")
	w.start(t, `peer serve tcp 127.0.0.1:7100`, "ready")
	w.fails(t, `ssh -o 'LogLevel INFO' -W 127.0.0.1:7100 $BOX`, "connection refused")
}

func (w workstation) fullDisk(t *testing.T) {
	w = w.create(t, "--disk 64MiB")
	w.fails(t, `cloister sandbox exec -u root $ID 'cat /dev/zero >/var/full'`, "No space left")
	w.want(t, `ssh root@$BOX 'shopt -s nullglob; echo left: /run/cloister-sshd* /dev/shm/*; rm /var/full'`, "left:")
	w.run(t, `ssh $BOX true`)
}

// pause checks that the SSH server of a connection that a pause has closed does not keep its shell and its ports.
func (w workstation) pause(t *testing.T) {
	w = w.create(t, "")
	j := w.start(t, `ssh -tt $BOX 'echo $$ $PPID >pids; echo ready; cat'`, "ready")
	w.run(t, `cloister sandbox pause $ID; cloister sandbox resume $ID`)
	j.exits(t, sshFailed)
	w.run(t, `ssh $BOX 'for pid in $(cat pids); do while [ -e /proc/$pid ]; do sleep 0.1; done; done'`)
}
