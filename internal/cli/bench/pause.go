package bench

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// Targets on two idle cores, and workload sizes. The disk tier's targets assume a data directory with reflinks.
const (
	pauseTarget      = 60   // ms
	resumeTarget     = 70   // ms
	wakeTarget       = 90   // ms
	snapshotTarget   = 60   // ms
	forkTarget       = 600  // ms, for forkCount
	heapPauseTarget  = 300  // ms
	heapResumeTarget = 400  // ms
	diskPauseTarget  = 150  // ms
	diskResumeTarget = 120  // ms
	diskForkTarget   = 300  // ms, for diskForkCount
	diskUseTarget    = 10   // MiB, for diskForkCount
	forkCount        = 10   // copies in the fork tier
	diskForkCount    = 3    // copies in the disk tier
	heapMiB          = 200  // written before each pause of the heap tier
	diskMiB          = 1024 // written once by the disk tier
)

// rounds is how many samples a slow tier takes.
func (b *bench) rounds() int { return max(b.Samples/6, min(b.Samples, 3)) }

// timeUncanceled runs and times a request that an interrupt does not cancel, so that the caller learns what was created and can delete it.
func timeUncanceled[T any](ctx context.Context, change func(context.Context) (T, error)) (T, time.Duration, error) {
	if err := ctx.Err(); err != nil {
		var none T
		return none, 0, err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), createTimeout)
	defer cancel()
	begin := time.Now()
	out, err := change(ctx)
	return out, time.Since(begin), err
}

// createSized creates a sandbox with the given resources, and connects to it. A template with saved processes retains its own.
func (b *bench) createSized(ctx context.Context, r client.Resources) (*clientconn.Guest, error) {
	g, err := b.createAndConnect(ctx, client.CreateSandboxRequest{Resources: r})
	if client.IsInvalid(err) {
		return b.createAndConnect(ctx, client.CreateSandboxRequest{})
	}
	return g, err
}

// createAndConnect creates a sandbox and connects to it.
func (b *bench) createAndConnect(ctx context.Context, in client.CreateSandboxRequest) (*clientconn.Guest, error) {
	in.Template, in.TimeoutSeconds = cmp.Or(in.Template, b.Template), 1800
	s, _, err := timeUncanceled(ctx, func(ctx context.Context) (client.Sandbox, error) {
		created, err := b.Conn.API.CreateSandbox(ctx, in)
		if err != nil {
			return created, b.Conn.Check(err)
		}
		s, err := b.Conn.API.GetSandbox(ctx, created.ID) // the create response has no access token
		if err != nil {
			b.kill(ctx, created)
		}
		return s, b.Conn.Check(err)
	})
	if err != nil {
		return nil, err
	}
	return b.Conn.Open(ctx, s, "")
}

func (b *bench) pauseOne(ctx context.Context, id string) (time.Duration, error) {
	_, took, err := timeUncanceled(ctx, func(ctx context.Context) (client.Sandbox, error) { return b.Conn.API.PauseSandbox(ctx, id, "") })
	return took, b.Conn.Check(err)
}

// resumeOne returns the time until the resume call returns, and the time until the guest agent responds.
func (b *bench) resumeOne(ctx context.Context, g *clientconn.Guest) (call, answer time.Duration, err error) {
	begin := time.Now()
	_, call, err = timeUncanceled(ctx, func(ctx context.Context) (client.Sandbox, error) {
		return b.Conn.API.ResumeSandbox(ctx, g.Sandbox.ID, client.ResumeSandboxRequest{TimeoutSeconds: 1800})
	})
	if err != nil {
		return 0, 0, b.Conn.Check(err)
	}
	err = checkHealth(ctx, g)
	return call, time.Since(begin), err
}

// checkHealth sends the agent a health check, which does not auto-resume a paused sandbox.
func checkHealth(ctx context.Context, g *clientconn.Guest) error { return get(ctx, g, g.URL+"/health") }

// wakeByRequest sends the agent a request that auto-resumes a paused sandbox.
func wakeByRequest(ctx context.Context, g *clientconn.Guest) error { return get(ctx, g, g.URL+"/envs") }

func get(ctx context.Context, g *clientconn.Guest, url string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}
	return discard(g, req)
}

// cycles holds the times for the pause call, the resume call, and the agent's first response.
type cycles struct{ pause, call, response Series }

// cycle pauses and resumes a sandbox repeatedly. It calls before ahead of each pause.
func (b *bench) cycle(ctx context.Context, g *clientconn.Guest, rounds int, before func() error) (cycles, error) {
	c := cycles{pause: Series{Name: "pause", Unit: "ms"}, call: Series{Name: "resume", Unit: "ms"}, response: Series{Name: "resume+answer", Unit: "ms"}}
	for range rounds {
		if before != nil {
			if err := before(); err != nil {
				return c, err
			}
		}
		paused, err := b.pauseOne(ctx, g.Sandbox.ID)
		if err != nil {
			return c, err
		}
		call, answer, err := b.resumeOne(ctx, g)
		if err != nil {
			return c, err
		}
		c.pause.Samples = append(c.pause.Samples, ms(paused))
		c.call.Samples = append(c.call.Samples, ms(call))
		c.response.Samples = append(c.response.Samples, ms(answer))
	}
	return c, nil
}

func (b *bench) pause(ctx context.Context) (Result, error) {
	g, err := b.createSized(ctx, client.Resources{})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	c, err := b.cycle(ctx, g, b.Samples, nil)
	c.pause.Target = pauseTarget
	return Result{Series: []Series{c.pause}}, err
}

func (b *bench) resume(ctx context.Context) (Result, error) {
	g, err := b.createSized(ctx, client.Resources{})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	c, err := b.cycle(ctx, g, b.Samples, nil)
	c.response.Target = resumeTarget
	return Result{Series: []Series{c.call, c.response}}, err
}

// wake measures a request that auto-resumes a paused sandbox.
func (b *bench) wake(ctx context.Context) (Result, error) {
	g, err := b.createAndConnect(ctx, client.CreateSandboxRequest{AutoPause: true, AutoResume: true})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	out := Series{Name: "first answer", Unit: "ms", Target: wakeTarget}
	for range b.Samples {
		if _, err := b.pauseOne(ctx, g.Sandbox.ID); err != nil {
			return Result{}, err
		}
		if err := b.waitForPool(ctx, false); err != nil {
			return Result{}, err
		}
		begin := time.Now()
		if err := wakeByRequest(ctx, g); err != nil {
			return Result{}, err
		}
		out.Samples = append(out.Samples, ms(time.Since(begin)))
	}
	return Result{Series: []Series{out}}, nil
}

func (b *bench) snapshot(ctx context.Context) (Result, error) {
	g, err := b.createSized(ctx, client.Resources{})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	out := Series{Name: "snapshot", Unit: "ms", Target: snapshotTarget}
	for range b.Samples {
		s, took, err := timeUncanceled(ctx, func(ctx context.Context) (client.Snapshot, error) {
			return b.Conn.API.CreateSnapshot(ctx, g.Sandbox.ID, client.CreateSnapshotRequest{})
		})
		if err != nil {
			return Result{}, b.Conn.Check(err)
		}
		out.Samples = append(out.Samples, ms(took))
		b.remove(ctx, "snapshot "+s.ID, func(ctx context.Context) error { return b.Conn.API.DeleteSnapshot(ctx, s.ID) })
		if err := checkHealth(ctx, g); err != nil { // it keeps running
			return Result{}, err
		}
	}
	return Result{Series: []Series{out}}, nil
}

// remove deletes a resource that a tier created, even after an interrupt.
func (b *bench) remove(ctx context.Context, what string, do func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), createTimeout)
	defer cancel()
	if err := do(ctx); err != nil && !client.IsNotFound(err) {
		b.failed.add(fmt.Errorf("remove %s: %w", what, err))
		_, _ = fmt.Fprintf(b.Progress, "remove %s: %v\n", what, err)
	}
}

// forkMany forks a sandbox. It returns the copies that were created, even with an error.
func (b *bench) forkMany(ctx context.Context, id string, n int) (created []client.Sandbox, took time.Duration, err error) {
	forks, took, err := timeUncanceled(ctx, func(ctx context.Context) ([]client.ForkResult, error) {
		return b.Conn.API.ForkSandbox(ctx, id, client.ForkSandboxRequest{Count: n, TimeoutSeconds: 900})
	})
	for _, f := range forks {
		if f.Sandbox != nil {
			created = append(created, *f.Sandbox)
		}
	}
	if failed := client.ForkErrors(forks); err == nil && len(failed) > 0 {
		err = failed[0]
	}
	return created, took, b.Conn.Check(err)
}

func (b *bench) fork(ctx context.Context) (Result, error) {
	g, err := b.createSized(ctx, client.Resources{})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	name := fmt.Sprintf("fork of %d", forkCount)
	all, answered := Series{Name: name, Unit: "ms", Target: forkTarget}, Series{Name: name + "+answer", Unit: "ms"}
	for range b.rounds() {
		if b.Conn.Local { // as in forkLoaded, the node has time to prestart sentries
			retry.Wait(ctx, settleTime)
		}
		begin := time.Now()
		created, took, err := b.forkMany(ctx, g.Sandbox.ID, forkCount)
		if err == nil {
			err = b.checkAllHealthy(ctx, created)
		}
		sum := time.Since(begin)
		b.killAll(ctx, created)
		if err != nil {
			return Result{}, err
		}
		all.Samples, answered.Samples = append(all.Samples, ms(took)), append(answered.Samples, ms(sum))
	}
	return Result{Series: []Series{all, answered}}, nil
}

// checkAllHealthy waits until the agent of each sandbox responds.
func (b *bench) checkAllHealthy(ctx context.Context, created []client.Sandbox) error {
	if _, err := b.Conn.Open(ctx, client.Sandbox{ID: "any"}, ""); err != nil { // caches the proxy URL for the goroutines below
		return err
	}
	errs := make(chan error, len(created))
	var wg sync.WaitGroup
	for _, s := range created {
		wg.Go(func() {
			g, err := b.Conn.Open(ctx, s, "")
			if err == nil {
				err = checkHealth(ctx, g)
			}
			errs <- err
		})
	}
	wg.Wait()
	close(errs)
	for err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// heapProgram allocates incompressible memory, and dirties every page on SIGUSR1.
const heapProgram = `import os, signal
b = bytearray(os.urandom(%d << 20))
def dirty(*_):
    for i in range(0, len(b), 4096): b[i] ^= 1
    open('/tmp/bench-dirty', 'w').close()
signal.signal(signal.SIGUSR1, dirty)
open('/tmp/bench-pid', 'w').write(str(os.getpid()))
dirty()
while True: signal.pause()
`

// waitForDirty waits for heapProgram's marker file, and fails after a minute.
const waitForDirty = `for i in $(seq 600); do [ -e /tmp/bench-dirty ] && [ -s /tmp/bench-pid ] && exit 0; sleep 0.1; done; exit 1`

func (b *bench) heap(ctx context.Context) (Result, error) {
	g, err := b.createSized(ctx, client.Resources{MemoryBytes: 1 << 30})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	if err := startPython(ctx, g, fmt.Sprintf(heapProgram, heapMiB)); err != nil {
		return Result{}, err
	}
	c, err := b.cycle(ctx, g, b.rounds(), func() error {
		return g.Command(ctx, "/bin/bash", "-c", "rm /tmp/bench-dirty && kill -USR1 $(cat /tmp/bench-pid) && "+waitForDirty)
	})
	c.pause.Target, c.response.Target = heapPauseTarget, heapResumeTarget
	return Result{Series: []Series{c.pause, c.call, c.response}}, err
}

func (b *bench) disk(ctx context.Context) (Result, error) {
	g, err := b.createSized(ctx, client.Resources{DiskBytes: 4 << 30})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	write := fmt.Sprintf("dd if=/dev/urandom of=/home/user/bench.bin bs=1M count=%d status=none && sync", diskMiB)
	if err := g.Command(ctx, "/bin/bash", "-c", write); err != nil {
		return Result{}, err
	}
	c, err := b.cycle(ctx, g, b.rounds(), nil)
	if err != nil {
		return Result{}, err
	}
	c.pause.Target, c.response.Target = diskPauseTarget, diskResumeTarget
	name := fmt.Sprintf("fork of %d", diskForkCount)
	forks, use := Series{Name: name, Unit: "ms", Target: diskForkTarget}, Series{Name: name + ", on disk", Unit: "MiB", Target: diskUseTarget}
	for range b.rounds() {
		before := b.diskUsed()
		created, took, err := b.forkMany(ctx, g.Sandbox.ID, diskForkCount)
		after := b.diskUsed()
		b.killAll(ctx, created)
		if err != nil {
			return Result{}, err
		}
		forks.Samples = append(forks.Samples, ms(took))
		if b.Conn.Local {
			use.Samples = append(use.Samples, float64(max(after-before, 0))/(1<<20))
		}
	}
	return Result{Series: []Series{c.pause, c.call, c.response, forks, use}}, nil
}

// diskUsed returns the used bytes of the node's file system, or 0 if the daemon is remote.
func (b *bench) diskUsed() int64 {
	if !b.Conn.Local {
		return 0
	}
	dir, err := os.Open(filepath.Join(b.DataDir, "node"))
	if err != nil {
		return 0
	}
	defer func() { _ = dir.Close() }()
	fd := int(dir.Fd())
	_ = unix.Syncfs(fd)                         // otherwise the usage is undercounted
	var st unix.Statfs_t                        // its fields are in blocks
	_ = unix.Fstatfs(fd, &st)                   // st stays zero on an error
	return int64(st.Blocks-st.Bfree) * st.Bsize //nolint:gosec // no disk has 2^63 bytes
}
