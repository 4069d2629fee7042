package hosts_test

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestDowngrade upgrades a cluster from a release, stores one object of each kind with this version, and returns as the upgrade guide
// describes. Everything must work there, and again after a second upgrade.
func TestDowngrade(t *testing.T) {
	for _, release := range harness.Releases()[1:] {
		t.Run(release, func(t *testing.T) { testDowngrade(t, release) })
	}
}

func testDowngrade(t *testing.T, release string) {
	t.Helper()
	old := harness.Release(t, release)
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Proxies: 1, Programs: []string{workloadDir}, Program: old})
	server, node, proxy := c.Server, c.Nodes[0], c.Proxies[0]
	run := func(args ...string) string { t.Helper(); return strings.TrimSpace(mustRun(t, server, args...)) }
	use := func(program string, hosts ...*harness.Machine) {
		t.Helper()
		for _, m := range hosts {
			m.Signal(os.Interrupt)
			m.Use(program)
			m.Again()
		}
		c.Wait("the nodes", func(ctx context.Context) bool {
			return nodeState(ctx, c, node) == "ready" && nodeState(ctx, c, server) == "ready"
		})
	}
	running := pinnedSandbox(t, c, "", node).ID // on the older gVisor, like its snapshot
	if release != harness.Release02 {           // which cannot drive a newer gVisor
		use(harness.Binary(t), server, node, proxy)
	}

	paused := pinnedSandbox(t, c, "", node).ID
	work(t, c, proxy, running)
	work(t, c, proxy, paused)
	run("volume", "create", "data", "--size", "64MiB")
	run("volume", "create", "common", "--shared")
	mounters := map[string]string{} // by volume
	for _, name := range []string{"data", "common"} {
		mounters[name] = run("sandbox", "create", "--timeout", "1h", "--volume", name+":/data")
		run("sandbox", "exec", "-u", "root", mounters[name], "echo "+name+" > /data/a")
	}
	use(harness.Binary(t), server, node, proxy)
	run("sandbox", "snapshot", running, "--name", "saved")
	run("sandbox", "exec", "-u", "root", mounters["data"], "mkdir /many; for ((i = 0; i < 500; i++)); do echo > /many/$i; done")
	run("project", "create", "course")
	run("user", "create", "ada")
	key := persist(t, func(ctx context.Context) (client.CreatedKey, error) {
		return c.Client().CreateKey(ctx, client.CreateKeyRequest{Name: "app", Role: "sandboxes"})
	})

	for _, step := range []struct {
		program string
		order   []*harness.Machine
	}{{old, []*harness.Machine{proxy, node, server}}, {harness.Binary(t), []*harness.Machine{server, node, proxy}}} {
		run("sandbox", "pause", paused)
		use(step.program, step.order...)
		run("sandbox", "resume", paused, "--timeout", "1h")
		restored := run("sandbox", "create", "-t", "saved")
		for _, id := range []string{running, paused, restored} {
			awaitWork(t, proxy, id)
			checkWork(t, c, proxy, id)
		}
		for name, id := range mounters {
			run("sandbox", "pause", id)
			run("sandbox", "resume", id, "--timeout", "1h")
			hasAll(t, run("sandbox", "exec", "-u", "root", id, "cat /data/a"), 0, 0, name)
		}
		run("sandbox", "pause", "--files", mounters["data"]) // the pause above has packed the files
		run("sandbox", "resume", mounters["data"], "--timeout", "1h")
		hasAll(t, run("sandbox", "exec", "-u", "root", mounters["data"], "set -- /many/*; echo $#"), 0, 0, "500")
		hasAll(t, run("project", "ls")+run("user", "ls")+run("events"), 0, 0, "course", "ada", running)
		run("audit", "verify")
		if ids := listed(t, client.New(c.Balancer(), key.Secret)); len(ids) < 4 {
			t.Errorf("the key lists %v", ids)
		}
		checkBasicLifecycle(t, c, proxy, node)
		run("sandbox", "kill", restored)
	}
}

func TestCheckDowngrade(t *testing.T) {
	m := harness.NewCluster(t, harness.Shape{AllInOne: true}).Server
	mustRun(t, m, "project", "create", "course")
	mustRun(t, m, "project", "set-egress", "course", "--no-internet")
	mustRun(t, m, "image", "add", "small", smallDisk(t))
	for _, args := range [][]string{{"plain"}, {"closed", "--no-internet"}, {"efi", "--firmware", "uefi"}} {
		mustRun(t, m, append([]string{"vm", "create", "--image", "small", "--memory", "64MiB", "--disk", "64MiB", "--off"}, args...)...)
	}
	out, code := try(t, m, "upgrade", "--check-downgrade", "0.2")
	for _, want := range []string{"cannot read its checkpoints", "closed gets internet access", "efi loses its hardware settings", "course loses its ceiling"} {
		hasAll(t, out, code, 6, want)
	}
	if strings.Contains(out, "plain") {
		t.Errorf("an unaffected VM is listed:\n%s", out)
	}
	out, code = try(t, m, "upgrade", "--check-downgrade", "0.3.0")
	hasOnlyImageLoss(t, out, code)
	mustRun(t, m, "network", "create", "peers")
	id := cliOn(t, m, "sandbox", "rotate-token", cliOn(t, m, "sandbox", "create", "--network", "peers"))
	mustRun(t, m, "sandbox", "snapshot", id, "--name", "newer")
	out, code = try(t, m, "upgrade", "--check-downgrade", "0.3")
	hasAll(t, out, code, 6, id+" accepts its first tokens again", id+" may be unreachable", id+" cannot move to another node", "snapshot default newer:default cannot start")
	out, code = try(t, m, "upgrade", "--check-downgrade", "0.4")
	hasOnlyImageLoss(t, out, code)
	out, code = try(t, m, "upgrade", "--check-downgrade", "0.5")
	hasAll(t, out, code, 0, "affects no object")
	for _, release := range []string{"latest", ""} {
		out, code = try(t, m, "upgrade", "--check-downgrade", release)
		hasAll(t, out, code, 2, "must be 0.1")
	}
}

// hasOnlyImageLoss checks the list for a new cluster whose objects are not affected.
func hasOnlyImageLoss(t *testing.T, out string, code int) {
	t.Helper()
	hasAll(t, out, code, 6, "cannot fetch its newer images")
	if regexp.MustCompile(`(?m)^(VM|project|sandbox|snapshot|template|setting) `).MatchString(out) {
		t.Errorf("an unaffected object is listed:\n%s", out)
	}
}
