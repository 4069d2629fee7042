package bench

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// Programs that prepare a sandbox of the turns tier. The project has the shape of node_modules: 14 files per directory, most of them small.
const (
	projectProgram = `import os, random, sys
rng = random.Random(1)
for i in range(int(sys.argv[1])):
    at = '/tmp/project/package%d/lib%d' % (i // 140, i // 14 % 10)
    if i % 14 == 0: os.makedirs(at)
    with open('%s/module-%d.js' % (at, i), 'wb') as f: f.write(b'x' * int(rng.lognormvariate(7.3, 1.5)))
`
	watchProgram = `import ctypes, os
libc = ctypes.CDLL(None)
watcher = libc.inotify_init()
for at, _, _ in os.walk(b'/tmp/project'): libc.inotify_add_watch(watcher, at, 0x302)
open('/tmp/bench-dirty', 'w').close()
open('/tmp/bench-pid', 'w').write(str(os.getpid()))
while True: os.read(watcher, 65536)
`
	thinScript = `kill $(cat /tmp/bench-pid) && find /tmp/project -name '*[02468].js' -delete`

	turnForks = 5
	// thinkTime separates the steps of a turn, so that one does not pay for the background work of the last.
	thinkTime = time.Second
)

// turnTimes has the samples of one sandbox.
type turnTimes struct{ first, pause, resume, snapshot, create, fork, memory []float64 }

func (t *turnTimes) series() []Series {
	return []Series{
		{Name: "first pause", Unit: "ms", Samples: t.first},
		{Name: "later pause", Unit: "ms", Samples: t.pause},
		{Name: "resume+command", Unit: "ms", Samples: t.resume},
		{Name: "snapshot", Unit: "ms", Samples: t.snapshot},
		{Name: "create from it+command", Unit: "ms", Samples: t.create},
		{Name: fmt.Sprint("fork of ", turnForks), Unit: "ms", Samples: t.fork},
		{Name: "memory per fork (PSS)", Unit: "MiB", Samples: t.memory},
	}
}

// turns compares a sandbox that holds a project with an empty one.
func (b *bench) turns(ctx context.Context) (r Result, err error) {
	size := client.Resources{MemoryBytes: max(512, int64(b.Files)/500) << 20, DiskBytes: 1<<30 + int64(b.Files)<<14}
	var pair [2]*clientconn.Guest
	for i := range pair {
		if pair[i], err = b.createSized(ctx, size); err != nil {
			return r, err
		}
		defer b.kill(ctx, pair[i].Sandbox)
	}
	for _, stage := range []struct {
		name    string
		prepare func() error
	}{
		{"project", func() error {
			return pair[1].Command(ctx, "/bin/bash", "-c", `python3 -c "$0" "$1"`, projectProgram, strconv.Itoa(b.Files))
		}},
		{"watched", func() error { return startPython(ctx, pair[1], watchProgram) }},
		{"half deleted", func() error { return pair[1].Command(ctx, "/bin/bash", "-c", thinScript) }},
	} {
		if err := stage.prepare(); err != nil {
			return r, err
		}
		var times [2]turnTimes
		for i := range 2 * b.rounds() {
			if err := b.turn(ctx, pair[i%2], &times[i%2]); err != nil {
				return r, err
			}
		}
		r.Series = append(r.Series, compareTurns(stage.name, &times[0], &times[1])...)
	}
	return r, nil
}

// compareTurns returns each series of full, followed by how its median compares with that of empty.
func compareTurns(stage string, empty, full *turnTimes) (all []Series) {
	for i, s := range full.series() {
		if len(s.Samples) == 0 {
			continue
		}
		s.Name = stage + ": " + s.Name
		ours, base := s.Percentile(50), empty.series()[i].Percentile(50)
		compared := Series{Name: s.Name + " / empty", Unit: "ratio", Samples: []float64{ours / base}}
		if s.Unit == "MiB" {
			compared = Series{Name: s.Name + " - empty", Unit: s.Unit, Samples: []float64{ours - base}}
		}
		all = append(all, s, compared)
	}
	return all
}

// turn changes a file, pauses and resumes the sandbox, and then branches it in both ways.
func (b *bench) turn(ctx context.Context, g *clientconn.Guest, t *turnTimes) error {
	pauses := []*[]float64{&t.pause}
	if t.first == nil {
		pauses = []*[]float64{&t.first, &t.pause}
	}
	for _, samples := range pauses {
		retry.Wait(ctx, thinkTime)
		paused, err := b.pauseOne(ctx, g.Sandbox.ID)
		if err != nil {
			return err
		}
		retry.Wait(ctx, thinkTime)
		begin := time.Now()
		_, _, err = b.resumeOne(ctx, g)
		if err := errors.Join(err, g.Command(ctx, "/bin/sh", "-c", "echo turn >>/tmp/notes")); err != nil {
			return err
		}
		*samples, t.resume = append(*samples, ms(paused)), append(t.resume, ms(time.Since(begin)))
	}
	if err := b.snapshotTurn(ctx, g, t); err != nil {
		return err
	}
	retry.Wait(ctx, thinkTime)
	took, memory, err := b.forkAndWeigh(ctx, g, turnForks)
	t.fork, t.memory = append(t.fork, ms(took)), append(t.memory, memory...)
	return err
}

func (b *bench) snapshotTurn(ctx context.Context, g *clientconn.Guest, t *turnTimes) error {
	s, took, err := timeUncanceled(ctx, func(ctx context.Context) (client.Snapshot, error) {
		return b.Conn.API.CreateSnapshot(ctx, g.Sandbox.ID, client.CreateSnapshotRequest{})
	})
	if err != nil {
		return b.Conn.Check(err)
	}
	defer b.remove(ctx, "snapshot "+s.ID, func(ctx context.Context) error { return b.Conn.API.DeleteSnapshot(ctx, s.ID) })
	retry.Wait(ctx, thinkTime)
	begin := time.Now()
	created, err := b.createAndConnect(ctx, client.CreateSandboxRequest{Template: s.ID})
	if err != nil {
		return err
	}
	defer b.kill(ctx, created.Sandbox)
	err = created.Command(ctx, "/bin/true")
	t.snapshot, t.create = append(t.snapshot, ms(took)), append(t.create, ms(time.Since(begin)))
	return err
}
