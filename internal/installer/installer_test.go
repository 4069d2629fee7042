package installer

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/inventory"
	"github.com/cloister-dev/cloister/internal/installer/smoke"
	"github.com/cloister-dev/cloister/internal/installer/sshexec"
	"github.com/cloister-dev/cloister/internal/installer/sshexec/sshtest"
)

// fakeProgram records its completed steps in $STATE, and exits before the step named in the file "die".
const fakeProgram = `#!/bin/sh
echo '` + sshexec.Greeting + `'
read -r request
role=node machine=$STATE
case "$request" in *'"beside":true'*) # the proxy on the same machine
	id=$(cat "$STATE/id")-proxy STATE=$STATE/beside role=proxy
	mkdir -p "$STATE" && echo "$id" > "$STATE/id" ;;
esac
is() { [ -e "$STATE/$1" ] && printf true || printf false; }
case "$request" in
*'"do":"recall"'*) echo '{"done":true}' ;;
*'"do":"look"'*)
	joined=$(cat "$STATE/join" 2>/dev/null) id=$(cat "$STATE/id")
	printf '{"done":true,"facts":{"system_id":"debian","now":"%s","role":"%s","id":"%s","name":"%s","installed":%s,"settled":%s,"served":true,"running":%s}}\n' \
		"$(date -u +%Y-%m-%dT%H:%M:%SZ)" "$joined" "$id" "${joined:+$id}" "$(STATE=$machine; is program)" "$(is settings)" "$(is start)" ;;
*'"do":"ports"'*) echo '{"step":"listening"}'; read -r all; echo '{"step":"tried"}'; read -r all
	printf '{"done":true,"silent":[%s]}\n' "$(cat "$STATE/silent" 2>/dev/null)" ;;
*'"do":"remove"'*'"check":true'*) [ -e "$STATE/busy" ] && echo '{"error":"there are 2 sandboxes"}' || echo '{"done":true}' ;;
*'"do":"remove"'*) rm -f "$STATE/start"; echo '{"done":true}' ;;
*'"do":"token"'*) echo '{"done":true,"token":"t0ken","token_id":"t1","server":"192.0.2.1:3003"}' ;;
*'"do":"revoke"'*'"token_id":"t1"'*) : > "$STATE/revoked"; echo '{"done":true}' ;;
*'"do":"apply"'*)
	for step in program settings join start restart; do
		case "$request" in *"\"$step\""[],]*) ;; *) continue ;; esac
		printf '{"step":"%s"}\n' "$step"
		[ "$(cat "$STATE/die" 2>/dev/null)" != "$step" ] || { rm "$STATE/die"; exit 137; }
		printf %s "$role" > "$STATE/$step"
	done
	[ ! -e "$STATE/unavailable" ] || { echo '{"error":"the servers have no leader"}'; exit; }
	echo '{"done":true,"api_url":"http://127.0.0.1:3000"}' ;;
esac
`

// fakeCluster is a cluster whose hosts are all simulated on this one.
type fakeCluster struct {
	t       *testing.T
	program string
	states  string
	file    *inventory.Inventory
	known   *sshexec.HostKeys
	limit   []string
}

// newFakeCluster starts an SSH server for each host. The binary that they receive is padded.
func newFakeCluster(t *testing.T, machines, padding int) *fakeCluster {
	t.Helper()
	c := &fakeCluster{t: t, program: filepath.Join(t.TempDir(), "program"), states: t.TempDir()}
	bin := t.TempDir()
	c.write(filepath.Join(bin, "id"), "#!/bin/sh\necho 0\n")
	c.write(c.program, fakeProgram+"exit\n"+strings.Repeat("#", padding))
	hosts := "[server]\nm0\n[node]\n"
	for i := range machines {
		state := filepath.Join(c.states, fmt.Sprintf("m%d", i))
		if err := os.Mkdir(state, 0o700); err != nil {
			t.Fatal(err)
		}
		c.write(filepath.Join(state, "id"), fmt.Sprintf("m%d", i))
		port := sshtest.Start(t, sshtest.Options{Passwords: map[string]string{"ada": "a"}, Environment: []string{"STATE=" + state, "PATH=" + bin + ":/usr/bin:/bin"}})
		if i > 0 {
			hosts += fmt.Sprintf("m%d ansible_port=%d\n", i, port)
		} else {
			hosts = fmt.Sprintf("[server]\nm0 ansible_port=%d\n[node]\n", port)
		}
	}
	c.file = list(t, hosts+"[all:vars]\nansible_host=127.0.0.1\nansible_user=ada\nansible_password=a\n")
	var err error
	if c.known, err = sshexec.OpenHostKeys(filepath.Join(t.TempDir(), "known_hosts"), func(string) {}); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *fakeCluster) write(name, text string) {
	c.t.Helper()
	if err := os.WriteFile(name, []byte(text), 0o755); err != nil {
		c.t.Fatal(err)
	}
}

// install runs one installation and returns its plan and outcome.
func (c *fakeCluster) install(ctx context.Context) (Plan, Outcome) {
	c.t.Helper()
	in, err := New(Config{Inventory: c.file, Dialer: &sshexec.Dialer{Hosts: c.known}, Binary: c.program, Limit: c.limit, Notify: func(string, string) {}})
	if err != nil {
		c.t.Fatal(err)
	}
	defer in.Close(ctx)
	p, err := in.Plan(ctx)
	if err != nil {
		c.t.Fatal(err)
	}
	return p, in.Apply(ctx, p)
}

// TestKilledAtEveryStep fails one host before each step. The other hosts finish, and the next run completes the rest.
func TestKilledAtEveryStep(t *testing.T) {
	c := newFakeCluster(t, 3, 0)
	for _, step := range []string{StepProgram, StepSettings, StepJoin, StepStart} {
		for i := range 3 {
			for _, done := range []string{StepProgram, StepSettings, StepJoin, StepStart} {
				_ = os.Remove(filepath.Join(c.states, fmt.Sprintf("m%d", i), done)) // it may not be there
			}
		}
		c.write(filepath.Join(c.states, "m1", "die"), step)
		_, out := c.install(t.Context())
		if out.Hosts[0].Error != "" || out.Hosts[1].Error == "" || out.Hosts[2].Error != "" {
			t.Errorf("killed before %s: %+v; want only m1 to fail", step, out.Hosts)
		}
		p, out := c.install(t.Context())
		if len(p.Hosts[2].Steps) > 0 || p.Hosts[1].Steps[0] != step || out.Failed() {
			t.Errorf("after %s: %+v, %+v; want m1 to continue from that step", step, p.Hosts, out.Hosts)
		}
		if p, out = c.install(t.Context()); p.Changes() || out.Failed() {
			t.Errorf("repeated install: %+v, %+v; want no changes", p.Hosts, out.Hosts)
		}
	}
}

// TestInterruptedJoin checks that the join token is revoked when an installation is interrupted.
func TestInterruptedJoin(t *testing.T) {
	c := newFakeCluster(t, 2, 0)
	ctx, cancel := context.WithCancel(t.Context())
	in, err := New(Config{Inventory: c.file, Dialer: &sshexec.Dialer{Hosts: c.known}, Binary: c.program, Notify: func(_, text string) {
		if text == StepJoin {
			cancel()
		}
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close(ctx)
	p, err := in.Plan(ctx)
	if err != nil {
		t.Fatal(err)
	}
	in.Apply(ctx, p)
	if _, err := os.Stat(filepath.Join(c.states, "m0", "revoked")); err != nil || ctx.Err() == nil {
		t.Errorf("the join token was not revoked: %v", err)
	}
}

// TestFiftyHosts checks that copying the binary to many hosts concurrently needs little memory. Their SSH servers run in this process
// too.
func TestFiftyHosts(t *testing.T) {
	const machines, most = 50, 512 << 20
	c := newFakeCluster(t, machines, 8<<20)
	var peak uint64
	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	watching.Go(func() {
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for ctx.Err() == nil {
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			peak = max(peak, m.Sys-m.HeapReleased)
			<-tick.C
		}
	})
	_, out := c.install(t.Context())
	cancel()
	watching.Wait()
	t.Logf("%d hosts used %d MiB", machines, peak>>20)
	if out.Failed() || len(out.Hosts) != machines || peak > most {
		t.Errorf("%d MiB, %+v", peak>>20, out.Hosts)
	}
}

// A dead node fails the installation only if it is one of the selected hosts.
func TestLevelOfDeadNodes(t *testing.T) {
	in := &Installer{sessions: []*session{{host: &inventory.Host{Name: "listed"}}}}
	found := []preflight.Finding{
		{Check: "node listed", Level: preflight.LevelFail, Detail: smoke.NotConnected},
		{Check: "node listed", Level: preflight.LevelWarn, Detail: smoke.NotReconnected},
		{Check: "node other", Level: preflight.LevelFail, Detail: "cannot create a sandbox"},
		{Check: "node other", Level: preflight.LevelFail, Detail: smoke.NotConnected},
	}
	in.rateUntested(found)
	for i, want := range []preflight.Level{preflight.LevelFail, preflight.LevelFail, preflight.LevelFail, preflight.LevelWarn} {
		if found[i].Level != want {
			t.Errorf("got %+v, want %v", found[i], want)
		}
	}
}
