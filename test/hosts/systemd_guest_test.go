package hosts_test

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

const counterUnit = "ENV CLOISTER_SERVICES=systemd\n" + `RUN printf '[Service]\nExecStart=/bin/sh -c "echo started >>/var/starts; exec sleep 1d"\nRestart=always\nRestartSec=0\n[Install]\nWantedBy=multi-user.target\n' ` +
	">/etc/systemd/system/counter.service && systemctl enable counter\n"

// TestSystemdInASandbox boots systemd as PID 1, from saved processes and from files.
func TestSystemdInASandbox(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	tree := harness.TinyTree(t, "grep", "ln", "pgrep")
	addPackages(t, tree, "", `$(apt-get -s -o Dir::State::status=/dev/null install --no-install-recommends systemd | awk '$1 == "Inst" {print $2}')`)
	d := harness.Start(t, "--pool-min", "0", "--pool-max", "0", "--sandbox-memory", "256MiB", "--base-sources", "dir:"+tree)
	if out := buildSteps(t, d, "booted", counterUnit); !strings.Contains(out, "with a process checkpoint") {
		t.Fatal(out)
	}
	id := mustOutput(t, d, "sandbox", "create", "--timeout", "15m", "-t", "booted")
	const state = "cat /proc/1/comm; systemctl is-active counter; grep -c . /var/starts"
	wantOutput(t, d, id, state, "systemd\nactive\n1")

	mustOutput(t, d, "sandbox", "pause", id)
	mustOutput(t, d, "sandbox", "resume", id)
	id = mustOutput(t, d, "sandbox", "fork", id, "--timeout", "15m")
	// Neither root's signals, nor a reboot, nor a lack of memory ends the agent or systemd.
	wantOutput(t, d, id, `agent=$(pgrep -o cloister-guest); kill -9 $agent 1; kill -9 -- -$agent; kill -9 -1; systemctl reboot 2>/dev/null
		until [ $(grep -c . /var/starts) = 2 ]; do sleep 0.1; done
		{ bash -c 'a=x; while :; do a=$a$a; done'; echo $?; } 2>/dev/null; `+state, "137\nsystemd\nactive\n2")

	mustOutput(t, d, "sandbox", "restart", id)
	wantOutput(t, d, id, "until [ $(grep -c . /var/starts) = 3 ]; do sleep 0.1; done; "+state, "systemd\nactive\n3")
}
