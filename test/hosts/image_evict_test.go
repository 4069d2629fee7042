package hosts_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

func TestImageSetLargerThanTheDisk(t *testing.T) {
	t.Parallel()
	runThroughSet(t, harness.Start(t, "--storage", "image", "--storage-size", "512MiB", "--reserved-disk", "64MiB", "--sandbox-disk", "64MiB"), 18, 32<<20)
}

// BenchmarkSetLargerThanTheDisk does the same with the default settings. Run it with -benchtime 1x.
func BenchmarkSetLargerThanTheDisk(b *testing.B) {
	for b.Loop() {
		runThroughSet(b, harness.Start(b, "--storage", "image", "--storage-size", "6GiB"), 26, 256<<20)
	}
}

// pushTasks pushes images that share a base. Each has its number in /task, and size bytes of its own.
func pushTasks(tb testing.TB, count, size int) (images []string) {
	tb.Helper()
	reg, base, own := registry.New(tb, ""), registry.Image(tb, v1.Config{}, harness.TinyTree(tb)), tb.TempDir()
	data := make([]byte, size)
	for i := range count {
		for block := range slices.Chunk(data, 1<<20) {
			_, _ = rand.Read(block[:len(block)/4]) // it compresses like software
		}
		if err := errors.Join(os.WriteFile(own+"/data", data, 0o644), os.WriteFile(own+"/task", fmt.Append(nil, i), 0o644)); err != nil {
			tb.Fatal(err)
		}
		layers, _ := registry.Image(tb, v1.Config{}, own).Layers()
		img, err := mutate.AppendLayers(base, layers...)
		if err != nil {
			tb.Fatal(err)
		}
		images = append(images, "docker://"+reg.Push(fmt.Sprint("task:", i), img))
	}
	return images
}

// runThroughSet fetches four images ahead, runs every image by its name or as a template, and then runs the first ones again.
func runThroughSet(tb testing.TB, d *harness.Daemon, count, size int) {
	tb.Helper()
	ctx, api, images := tb.Context(), d.Client(), pushTasks(tb, count, size)
	cli := func(wantCode int, want string, args ...string) error {
		if out, code := d.CLI(ctx, args...); code != wantCode || !strings.Contains(out, want) {
			return fmt.Errorf("%v: exit code %d, want %d and %q in: %s", args, code, wantCode, want, out)
		}
		return nil
	}
	run := func(i int, build bool) error {
		template := images[i]
		if i%2 == 1 {
			template = fmt.Sprint("task-", i)
		}
		if build && template != images[i] {
			if err := cli(0, "ready", "template", "create", template, "--from", images[i]); err != nil {
				return err
			}
		}
		box, err := api.CreateSandbox(ctx, client.CreateSandboxRequest{Template: template})
		if err != nil {
			return fmt.Errorf("create from %s: %w", template, err)
		}
		return errors.Join(cli(0, fmt.Sprintf("<%d>", i), "sandbox", "exec", box.ID, `echo "<$(cat /task)>"`), api.KillSandbox(ctx, box.ID))
	}
	list := filepath.Join(tb.TempDir(), "images.txt")
	err := errors.Join(
		os.WriteFile(list, []byte(strings.Join([]string{"\ufeffimage", images[0] + "-typo", images[0], images[2], images[0]}, "\r\n")), 0o600),
		cli(1, "2 pulled, 0 already cached, 1 failed", "template", "pull", "--file", list),
		cli(0, "2 pulled, 2 already cached, 0 failed", "template", "pull", images[0], images[2], images[4], images[6]),
	)
	if sibling, _ := api.GetTemplate(ctx, images[4]); err != nil || sibling.Builds[0].AddedBytes >= sibling.Builds[0].ImageBytes {
		tb.Fatalf("%v; a sibling: %+v", err, sibling)
	}
	for round, n := range []int{count, 4} {
		var workers errgroup.Group
		workers.SetLimit([]int{3, 1}[round])
		for i := range n {
			workers.Go(func() error { return run(i, round == 0) })
		}
		if err := workers.Wait(); err != nil {
			tb.Fatal(err)
		}
	}
	if err := cli(0, "2 already cached", "template", "pull", images[0], images[2]); err != nil {
		tb.Errorf("the node has evicted more than necessary: %v", err)
	}
}
