package bench

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/client"
)

// createAndRun creates a sandbox, runs a command in it, kills it, and records both durations.
func (b *bench) createAndRun(ctx context.Context, memory int64, create, both *Series) error {
	s, took, err := b.create(ctx, memory)
	if err != nil {
		return err
	}
	defer b.kill(ctx, s)
	if memory != 0 { // the create response has no access token
		if s, err = b.Conn.API.GetSandbox(ctx, s.ID); err != nil {
			return b.Conn.Check(err)
		}
	}
	ran, err := b.timeCommand(ctx, s, "/bin/true")
	if err != nil {
		return err
	}
	create.Samples = append(create.Samples, ms(took))
	both.Samples = append(both.Samples, ms(took+ran))
	return nil
}

func (b *bench) warm(ctx context.Context) (Result, error) {
	create, both := Series{Name: "create", Unit: "ms"}, Series{Name: "create+command", Unit: "ms"}
	// A node has a pool only after a request, and closes it under memory pressure.
	if err := b.createAndRun(ctx, 0, &Series{}, &Series{}); err != nil {
		return Result{}, err
	}
	for range b.Samples {
		if err := b.waitForPool(ctx, true); err != nil {
			return Result{}, err
		}
		if err := b.createAndRun(ctx, 0, &create, &both); err != nil {
			return Result{}, err
		}
	}
	return Result{Series: []Series{create, both}}, nil
}

// coldMemory is the first of a range of memory sizes that no template has. Each is used once, so that no warm sandbox matches.
const coldMemory = 420 << 20

func (b *bench) cold(ctx context.Context) (Result, error) {
	create, both := Series{Name: "create", Unit: "ms"}, Series{Name: "create+command", Unit: "ms"}
	if err := b.waitForPool(ctx, false); err != nil {
		return Result{}, err
	}
	for i := range b.Samples {
		if err := b.createAndRun(ctx, coldMemory+int64(i)<<16, &create, &both); err != nil {
			return Result{}, err
		}
	}
	return Result{Series: []Series{create, both}}, nil
}

func (b *bench) command(ctx context.Context) (Result, error) {
	s, _, err := b.create(ctx, 0)
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, s)
	out := Series{Name: "command", Unit: "ms"}
	for range b.Samples + 1 {
		took, err := b.timeCommand(ctx, s, "/bin/true")
		if err != nil {
			return Result{}, err
		}
		out.Samples = append(out.Samples, ms(took))
	}
	out.Samples = out.Samples[1:] // the first one warms the connection
	return Result{Series: []Series{out}}, nil
}

// createMany creates n sandboxes with limited concurrency. It returns those that were created, even if others failed.
func (b *bench) createMany(ctx context.Context, n, atOnce int) (created []client.Sandbox, took Series, failures []string) {
	took = Series{Name: "create", Unit: "ms"}
	var mu sync.Mutex
	var wg sync.WaitGroup
	turn := make(chan struct{}, atOnce)
	for range n {
		wg.Go(func() {
			turn <- struct{}{}
			defer func() { <-turn }()
			s, d, err := b.create(ctx, 0)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				b.failed.add(err)
				failures = append(failures, err.Error())
				return
			}
			created = append(created, s)
			took.Samples = append(took.Samples, ms(d))
		})
	}
	wg.Wait()
	return created, took, failures
}

func (b *bench) killAll(ctx context.Context, all []client.Sandbox) {
	var wg sync.WaitGroup
	for _, s := range all {
		wg.Go(func() { b.kill(ctx, s) })
	}
	wg.Wait()
}

func (b *bench) parallel(ctx context.Context) (Result, error) {
	if err := b.waitForPool(ctx, false); err != nil {
		return Result{}, err
	}
	begin := time.Now()
	created, took, failures := b.createMany(ctx, b.Parallel, b.Parallel)
	all := time.Since(begin)
	b.killAll(ctx, created)
	slices.SortFunc(failures, cmp.Compare)
	return Result{
		Series: []Series{took, {Name: "all of them", Unit: "ms", Samples: []float64{ms(all)}}},
		Errors: slices.Compact(failures),
	}, ctx.Err()
}

// sustainFor is how long the sustained tier creates and kills.
const sustainFor = 20 * time.Second

func (b *bench) sustained(ctx context.Context) (Result, error) {
	took := Series{Name: "create", Unit: "ms"}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var failures []string
	begin := time.Now()
	for range 8 {
		wg.Go(func() {
			for time.Since(begin) < sustainFor && ctx.Err() == nil {
				s, d, err := b.create(ctx, 0)
				mu.Lock()
				if err != nil {
					b.failed.add(err)
					failures = append(failures, err.Error())
					mu.Unlock()
					return
				}
				took.Samples = append(took.Samples, ms(d))
				mu.Unlock()
				b.kill(ctx, s)
			}
		})
	}
	wg.Wait()
	rate := float64(len(took.Samples)) / time.Since(begin).Seconds()
	slices.SortFunc(failures, cmp.Compare)
	return Result{
		Series: []Series{
			took,
			{Name: "sandboxes", Unit: "/s", Samples: []float64{rate}},
			{Name: "sandboxes per core", Unit: "/s", Samples: []float64{rate / float64(runtime.NumCPU())}},
		},
		Errors: slices.Compact(failures),
	}, ctx.Err()
}
