package bench

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// The steps of a trial.
const (
	stepCreate = iota
	stepUpload
	stepCommand
	stepCheck
	stepKill
	stepCount
)

// crowd runs trials as an evaluation harness does. All workers start at once, and none retries.
func (b *bench) crowd(ctx context.Context) (Result, error) {
	var out Result
	for _, name := range [stepCount]string{"create", "upload", "first command", "check", "kill"} {
		out.Series = append(out.Series, Series{Name: name, Unit: "ms"})
	}
	var mu sync.Mutex
	trials, begin := cmp.Or(b.Trials, b.Parallel), time.Now()
	passed, err := b.runTrials(ctx, b.Parallel, trials, func(i int) error {
		took, err := b.trial(ctx, i)
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		for step, d := range took {
			out.Series[step].Samples = append(out.Series[step].Samples, ms(d))
		}
		return nil
	})
	if err != nil {
		out.Errors = []string{err.Error()}
	}
	out.Series = append(out.Series,
		Series{Name: "passed", Unit: fmt.Sprintf("of %d trials", trials), Samples: []float64{float64(passed)}},
		Series{Name: "whole job", Unit: "s", Samples: []float64{time.Since(begin).Seconds()}})
	return out, ctx.Err()
}

// runTrials runs the trials with the given number of workers, and continues after failures. The error summarizes them.
func (b *bench) runTrials(ctx context.Context, workers, trials int, trial func(number int) error) (passed int, err error) {
	var failed failures
	var group errgroup.Group
	group.SetLimit(workers)
	for i := 0; i < trials && ctx.Err() == nil; i++ {
		group.Go(func() error {
			if err := trial(i); err != nil {
				failed.add(err)
				b.failed.add(fmt.Errorf("trial %d: %w", i, err))
			}
			return nil
		})
	}
	_ = group.Wait() // each records its own failure
	if failed.count > 0 {
		err = fmt.Errorf("%d of %d trials failed; the first: %w", failed.count, trials, failed.first)
	}
	return trials - failed.count, err
}

// trial creates a sandbox, uploads a task, runs the command, waits as for a model, checks the task and kills the sandbox.
func (b *bench) trial(ctx context.Context, number int) (took [stepCount]time.Duration, err error) {
	timed := func(step int, do func() error) error {
		begin := time.Now()
		defer func() { took[step] = time.Since(begin) }()
		return do()
	}
	var s client.Sandbox
	if err := timed(stepCreate, func() (err error) { s, err = b.createAsSDK(ctx, nil); return err }); err != nil { // it may wait for room
		return took, fmt.Errorf("create: %w", b.Conn.Check(err))
	}
	defer func() { _ = timed(stepKill, func() error { b.kill(ctx, s); return nil }) }() // kill records its own failure
	g, err := b.Conn.Open(ctx, s, "")
	if err != nil {
		return took, err
	}
	task := fmt.Sprint("task ", number)
	upload := func() error {
		_, err := g.Upload(ctx, "/tmp/task", strings.NewReader(task), int64(len(task)))
		return err
	}
	if err := timed(stepUpload, upload); err != nil {
		return took, fmt.Errorf("upload: %w", err)
	}
	if err := timed(stepCommand, func() error { return g.Command(ctx, "/bin/bash", "-l", "-c", b.TrialCommand) }); err != nil {
		return took, fmt.Errorf("command: %w", err)
	}
	retry.Wait(ctx, b.Hold)
	if err := timed(stepCheck, func() error { return g.Command(ctx, "/bin/bash", "-l", "-c", `[ "$(</tmp/task)" = "$0" ]`, task) }); err != nil {
		return took, fmt.Errorf("check: %w", err)
	}
	return took, nil
}
