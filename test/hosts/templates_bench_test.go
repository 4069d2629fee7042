package hosts_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// addFile builds a template that adds the file /NAME to another one.
func addFile(ctx context.Context, api *client.Client, from, name string) error {
	started, err := api.CreateTemplate(ctx, client.CreateTemplateRequest{
		Name: name, FromTemplate: from, Steps: []client.BuildStep{{Type: "RUN", Args: []string{"echo " + name + " > /" + name, "root"}}},
	})
	if err != nil {
		return err
	}
	for b, err := range api.FollowBuild(ctx, started.BuildID) {
		if err != nil {
			return err
		}
		if b.State == client.BuildFailed {
			return fmt.Errorf("build %s: %s", name, b.Error)
		}
	}
	return nil
}

// BenchmarkTemplates builds one template per iteration on one node, two at a time. It then lists, uses and deletes them.
// Run it with -benchtime 1000x. With a tiny base, it shows only the costs that depend on their number.
func BenchmarkTemplates(b *testing.B) {
	b.Run("debian", func(b *testing.B) { manyTemplates(b, harness.Start(b, harness.Debian)) })
	b.Run("tiny", func(b *testing.B) { manyTemplates(b, harness.Start(b)) })
}

func manyTemplates(b *testing.B, d *harness.Daemon) {
	b.Helper()
	var names []string
	for b.Loop() {
		names = append(names, fmt.Sprintf("task-%d", len(names)))
	}
	ctx, api, count, empty := b.Context(), d.Client(), len(names), usedMiB(b, d)
	report := func(unit string, took []time.Duration) { b.ReportMetric(median(took).Seconds()*1000, unit) }
	builds := timeEach(b, names, 2, func(name string) error { return addFile(ctx, api, "base", name) })
	report("ms/first-builds", builds[:min(100, count)])
	report("ms/last-builds", builds[max(0, count-100):])
	b.ReportMetric((usedMiB(b, d)-empty)/float64(count), "MiB/template")

	some := []string{names[0], names[count/4], names[count/2], names[count*3/4], names[count-1]}
	cli := func(args ...string) error {
		if out, code := d.CLI(ctx, args...); code != 0 {
			return fmt.Errorf("%v: exit code %d: %s", args, code, out)
		}
		return nil
	}
	report("ms/ls", timeEach(b, some, 1, func(string) error { return cli("template", "ls") }))
	report("ms/restart", timeEach(b, some, 1, func(string) error { d.Signal(os.Interrupt); d.Up(); return nil }))
	boxes := map[string]string{}
	report("ms/create", timeEach(b, some, 1, func(name string) error {
		box, err := api.CreateSandbox(ctx, client.CreateSandboxRequest{Template: name})
		boxes[box.ID] = name
		return err
	}))
	for id, name := range boxes {
		if err := cli("sandbox", "exec", id, "cat /"+name); err != nil || api.KillSandbox(ctx, id) != nil {
			b.Fatalf("sandbox of %s: %v", name, err)
		}
	}
	start := time.Now()
	timeEach(b, names, 1, func(name string) error { return api.DeleteTemplate(ctx, name) })
	b.ReportMetric(time.Since(start).Seconds(), "s/delete-all")
	b.ReportMetric(usedMiB(b, d)-empty, "MiB-left")
	b.ReportMetric(0, "ns/op")
}

// timeEach returns the duration of do for each name.
func timeEach(b *testing.B, names []string, concurrency int, do func(name string) error) []time.Duration {
	b.Helper()
	took := make([]time.Duration, len(names))
	var g errgroup.Group
	g.SetLimit(concurrency)
	for i, name := range names {
		g.Go(func() error {
			defer func(start time.Time) { took[i] = time.Since(start) }(time.Now())
			return do(name)
		})
	}
	if err := g.Wait(); err != nil {
		b.Fatal(err)
	}
	return took
}

// usedMiB returns the used space of the node's file system. Without a storage image, that includes the host's other files.
func usedMiB(b *testing.B, d *harness.Daemon) float64 {
	b.Helper()
	var st syscall.Statfs_t
	if err := syscall.Statfs(filepath.Join(d.DataDir(), "node"), &st); err != nil {
		b.Fatal(err)
	}
	return float64(st.Blocks-st.Bfree) * float64(st.Bsize) / (1 << 20)
}
