package hosts_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// buildSteps builds a template from steps, and returns the command's output.
func buildSteps(t *testing.T, d *harness.Daemon, name, steps string, flags ...string) string {
	t.Helper()
	context := t.TempDir()
	if err := os.WriteFile(filepath.Join(context, "Dockerfile"), []byte("FROM base\nUSER root\n"+steps), 0o600); err != nil {
		t.Fatal(err)
	}
	return mustOutput(t, d, append([]string{"template", "build", context, "--name", name, "--from-template", "base"}, flags...)...)
}

func mustOutput(tb testing.TB, d cliHost, args ...string) string {
	tb.Helper()
	out, code := d.CLI(tb.Context(), args...)
	if code != 0 {
		tb.Fatalf("%q: exit code %d: %s", args, code, out)
	}
	return strings.TrimSpace(out)
}

func wantOutput(t *testing.T, d cliHost, id, script, want string) {
	t.Helper()
	if got := strings.TrimSpace(asRoot(t, d, id, "exec 2>&1\n"+script)); got != want {
		t.Errorf("%s\ngot:\n%s\nwant:\n%s", script, got, want)
	}
}

// withDaemon returns a build step that runs commands beside a Docker daemon.
func withDaemon(flags, commands string) string {
	return "RUN export PATH=/usr/sbin:$PATH; dockerd " + flags + " >/var/dockerd.log 2>&1 & " +
		"until docker version >/dev/null 2>&1; do kill -0 $! || exit; sleep 0.2; done; " + commands + " && kill $! && wait\n"
}

// TestDockerDefaults runs Docker as a template's service, without any configuration.
func TestDockerDefaults(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	d := harness.Start(t, append(harness.ContainerFlags(), "--pool-min", "0", "--pool-max", "0", "--sandbox-memory", "1GiB", "--base-sources", "dir:"+dockerTree(t))...)
	mustOutput(t, d, "project", "engine", "default", "gvisor")
	const images = `docker import /small.tar small && printf 'FROM small\nCOPY busybox /bin/\nRUN rm /bin/grep; echo built >/page\n' | docker build -q -t site -f - /bin`
	buildSteps(t, d, "overlay", withDaemon("", images), "--services", "on")
	create := func(template string, flags ...string) string {
		return mustOutput(t, d, append([]string{"sandbox", "create", "--timeout", "15m", "-t", template}, flags...)...)
	}

	t.Run("containers", func(t *testing.T) {
		t.Parallel()
		id := create("overlay")
		wantOutput(t, d, id, `docker info -f '{{.Driver}} {{.CgroupVersion}}' 2>/dev/null
			{ docker network create a; docker network create b; docker run -d --name web --network a -p 8080:80 site busybox httpd -f -p 80 -h /; } >/dev/null`, "overlay2 2")
		const use = `until busybox wget -qO- 127.0.0.1:8080/page 2>/dev/null; do sleep 0.2; done
			web=$(docker inspect -f '{{.NetworkSettings.Networks.a.IPAddress}}' web)
			for n in a b; do docker run --rm --network $n site bash -c "[ -e /bin/grep ] || busybox timeout 3 busybox wget -qO- $web/page; true" 2>/dev/null || :; done
			docker pause web >/dev/null; docker inspect -f '{{.State.Status}}' web; docker unpause web`
		want := strings.Repeat("built\n", 2) + "paused\nweb"
		wantOutput(t, d, id, use, want)
		wantOutput(t, d, mustOutput(t, d, "sandbox", "fork", id, "--timeout", "15m"), use+"; docker rm -f web; iptables -t nat -S | grep -c 8080 || :", want+"\nweb\n0")
		wantOutput(t, d, id, "cat /proc/$(cat /var/run/docker-ssd.pid)/comm", "dockerd")
	})
	t.Run("rules", func(t *testing.T) {
		t.Parallel()
		id := create("base")
		rules := []string{"-A PREROUTING ! -i lo -p tcp -m multiport --dports 1:5,9 -j DROP", "-A PREROUTING -m addrtype --dst-type MULTICAST -j DROP"}
		const each = "for t in {iptables,ip6tables}\\ -t\\ {raw,mangle}; do "
		asRoot(t, d, id, "set -e; "+each+"$t "+strings.Join(rules, "; $t ")+"; done; busybox ip addr add 192.0.2.1/32 dev lo; iptables -t nat -N OWN")
		want := strings.TrimSpace(strings.Repeat(strings.Join(rules, "\n")+"\n", 4))
		for _, id := range []string{id, mustOutput(t, d, "sandbox", "fork", id, "--timeout", "15m")} {
			wantOutput(t, d, id, each+"$t -S | grep ^-A; done", want)
		}
	})
	t.Run("vfs images", func(t *testing.T) {
		t.Parallel()
		buildSteps(t, d, "vfs", withDaemon("--storage-driver vfs", "docker import /small.tar small"), "--services", "on")
		wantOutput(t, d, create("vfs"), "docker info -f '{{.Driver}}' 2>/dev/null; docker run --rm small bash -c 'echo retained'", "vfs\nretained")
	})
	t.Run("container engine", func(t *testing.T) {
		t.Parallel()
		id := create("overlay", "--engine", "container")
		const want = "Error response from daemon: Docker cannot run in a sandbox of the engine container: use the engine gvisor"
		wantOutput(t, d, id, "until [ -S /var/run/docker.sock ]; do sleep 0.1; done; docker ps || :", want)
	})
}
