package images

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

const (
	ownFiles = 500
	samples  = 9
)

// BenchmarkSiblings pulls b.N siblings. It then alternates further pulls with a daemon that has only one, and compares their CPU times. Each
// image changes another 5% of its own layer's files.
func BenchmarkSiblings(b *testing.B) {
	r, tree, dir, random := registry.New(b, ""), harness.TinyTree(b), b.TempDir(), rand.New(rand.NewPCG(1, 1))
	base, count := registry.Image(b, v1.Config{}, tree), 0
	next := func() string {
		for i := range ownFiles {
			if count == 0 || random.IntN(20) == 0 {
				var text []byte
				for range random.IntN(2000) {
					text = fmt.Appendf(text, "line %08d\n", random.IntN(1000))
				}
				check(b, os.WriteFile(filepath.Join(dir, fmt.Sprint("file", i)), text, 0o644))
			}
		}
		own, err := registry.Image(b, v1.Config{}, dir).Layers()
		check(b, err)
		img, err := mutate.AppendLayers(base, own...)
		check(b, err)
		count++
		return client.ImagePrefix + r.Push(fmt.Sprint("task:", count), img)
	}
	flags := []string{"--storage", "image", "--storage-size", "16GiB", "--pool-min", "0", "--pool-max", "0", "--log-level", "info"}
	full, last := harness.Start(b, flags...), ""
	for b.Loop() {
		last = next()
		pull(b, full, last)
	}
	fresh := harness.Start(b, flags...)
	pull(b, fresh, last)
	var early, late []float64
	for range samples {
		image := next()
		early, late = append(early, pull(b, fresh, image)), append(late, pull(b, full, image))
	}
	slices.Sort(early)
	slices.Sort(late)
	b.ReportMetric(early[samples/2], "early-cpu-s")
	b.ReportMetric(late[samples/2], "late-cpu-s")
	b.ReportMetric(late[samples/2]/early[samples/2], "late/early")
}

// pull returns the CPU seconds that the daemon needs for an image.
func pull(b *testing.B, d *harness.Daemon, image string) float64 {
	b.Helper()
	var before, after unix.Timespec
	clock := int32(^d.PID()<<3 | 2) // as from clock_getcpuclockid(3)
	check(b, unix.ClockGettime(clock, &before))
	if out, code := d.CLI(b.Context(), "template", "pull", image); code != 0 {
		b.Fatalf("pull %s: %s", image, out)
	}
	check(b, unix.ClockGettime(clock, &after))
	return time.Duration(after.Nano() - before.Nano()).Seconds()
}

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}
