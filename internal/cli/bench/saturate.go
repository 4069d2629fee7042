package bench

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// saturateTier is not among the default tiers, because it overloads the installation for minutes.
	saturateTier = "saturate"
	maxWorkers   = 100_000
	// probeInterval is the time between two commands of the bystander.
	probeInterval = 500 * time.Millisecond
	// clockTick is the unit of /proc/stat.
	clockTick = 10 * time.Millisecond
)

// workloads are the scripts of the saturate tier, by name. The template base has their tools.
//
//nolint:gochecknoglobals // never written
var workloads = map[string]string{
	"build": `set -e; mkdir w; cd w; cp -r /usr/lib/python3.*/{json,email,unittest} .
git init -q; git add -A; git -c user.name=a -c user.email=a@example.org commit -qm x
for i in 1 2 3; do printf '#include <stdio.h>\nint main(){return puts("x")<0;}\n' >f$i.c; gcc -O1 f$i.c -o f$i; ./f$i; done
git status -s; cd /; python3 -c 'import unittest, json, subprocess, asyncio'`,
	"shell": `set -e; for i in {1..40}; do [ "$(seq "$i" | sort -rn | sed -n 1p | tr -d '\n')" = "$i" ]; done`,
	"tests": `set -e; for module in statistics difflib pickletools json collections fractions enum; do
python3 -c 'import doctest, importlib, sys; r = doctest.testmod(importlib.import_module(sys.argv[1])); sys.exit(r.failed > 0)' $module
done`,
}

// curvePoint is the measurement of one number of workers on one engine.
type curvePoint struct {
	engine          string
	workers, trials int
	passed          int
	// cpu is the CPU time of the whole host, or 0 if the trials can run elsewhere.
	took, cpu time.Duration
	// bystander has the milliseconds of each of its commands.
	bystander []float64
}

// saturate measures how throughput, and the latency of a short command, change with the number of workers.
func (b *bench) saturate(ctx context.Context) (Result, error) {
	nodes, err := b.Conn.API.ListNodes(ctx)
	if err != nil {
		return Result{}, b.Conn.Check(err)
	}
	var milliCPU int64
	for _, n := range nodes {
		milliCPU += n.Machine.MilliCPU
	}
	cpus, counts := max(1, int((milliCPU+999)/1000)), b.Workers
	if len(counts) == 0 {
		counts = []int{cpus, 4 * cpus, 16 * cpus, 32 * cpus}
	}
	engines, skipped, err := b.chooseEngines(ctx)
	if err != nil {
		return Result{}, err
	}
	out := Result{Errors: skipped}
	for _, engine := range engines {
		if err := b.runWorkload(ctx, engine); err != nil { // also fills the page cache
			return Result{}, fmt.Errorf("first trial on %s: %w", engine, err)
		}
		var curve []curvePoint
		for _, workers := range counts {
			p := curvePoint{engine: engine, workers: workers, trials: cmp.Or(b.Trials, max(2*workers, 10*cpus))}
			failures, err := b.measurePoint(ctx, &p)
			if err != nil {
				return Result{}, err
			}
			if !b.Conn.Local || len(nodes) > 1 {
				p.cpu = 0
			}
			curve = append(curve, p)
			out.Series, out.Errors = append(out.Series, p.series(curve[0])...), append(out.Errors, failures...)
		}
	}
	return out, nil
}

// chooseEngines returns the configured engines, or else those that the work tier compares.
func (b *bench) chooseEngines(ctx context.Context) (engines, skipped []string, err error) {
	if len(b.Engines) > 0 {
		return b.Engines, nil, nil
	}
	guests, skipped, err := b.createOnEachEngine(ctx)
	for _, g := range guests {
		engines = append(engines, types.Engine(g.Sandbox.Engine).String())
		b.kill(ctx, g.Sandbox)
	}
	return engines, skipped, err
}

// runWorkload is a trial of the saturate tier: it creates a sandbox, runs the workload and kills the sandbox.
func (b *bench) runWorkload(ctx context.Context, engine string) error {
	s, err := b.createAsSDK(ctx, map[string]string{types.KeyEngine: engine}) // it may wait for room
	if err != nil {
		return fmt.Errorf("create: %w", b.Conn.Check(err))
	}
	defer b.kill(ctx, s)
	_, err = b.timeCommand(ctx, s, "/bin/bash", "-l", "-c", b.Workload)
	return err
}

// measurePoint runs the point's trials beside a bystander, and completes the point. It returns the failures that do not abort the run.
func (b *bench) measurePoint(ctx context.Context, p *curvePoint) (failures []string, err error) {
	_, _ = fmt.Fprintf(b.Progress, "%s: %d trials\n", p.name(), p.trials)
	g, err := b.createAndConnect(ctx, client.CreateSandboxRequest{Metadata: map[string]string{types.KeyEngine: p.engine}})
	if err != nil {
		return nil, err
	}
	defer b.kill(ctx, g.Sandbox)
	if _, err := b.timeBystander(ctx, g.Sandbox); err != nil { // warms the connection
		return nil, err
	}
	if err := b.waitForPool(ctx, false); err != nil {
		return nil, err
	}
	busy, done := context.WithCancel(ctx)
	var probing sync.WaitGroup
	var probeErr error
	probing.Go(func() { p.bystander, probeErr = b.probe(ctx, busy, g.Sandbox) })
	begin, before := time.Now(), hoststat.ReadCPU().Busy
	p.passed, err = b.runTrials(ctx, p.workers, p.trials, func(int) error { return b.runWorkload(ctx, p.engine) })
	p.took, p.cpu = time.Since(begin), time.Duration(hoststat.ReadCPU().Busy-before)*clockTick
	done()
	probing.Wait()
	if err != nil {
		failures = append(failures, fmt.Sprintf("%s: %v", p.name(), err))
	}
	if probeErr != nil {
		b.failed.add(fmt.Errorf("bystander: %w", probeErr))
		failures = append(failures, fmt.Sprintf("%s: bystander: %v", p.name(), probeErr))
	}
	return failures, ctx.Err()
}

// probe times a short command repeatedly until busy is done, as an agent runs them between two model calls. The last command may finish.
func (b *bench) probe(ctx, busy context.Context, s client.Sandbox) (samples []float64, err error) {
	extended := time.Now()
	for retry.Wait(busy, probeInterval); busy.Err() == nil; retry.Wait(busy, probeInterval) {
		took, err := b.timeBystander(ctx, s)
		if err != nil {
			return samples, err
		}
		samples = append(samples, ms(took))
		if time.Since(extended) > 10*time.Minute {
			if _, err := b.Conn.API.SetSandboxTimeout(ctx, s.ID, client.SetTimeoutRequest{TimeoutSeconds: 1800}); err != nil {
				return samples, err
			}
			extended = time.Now()
		}
	}
	return samples, nil
}

// timeBystander runs `true` as the E2B SDK does.
func (b *bench) timeBystander(ctx context.Context, s client.Sandbox) (time.Duration, error) {
	return b.timeCommand(ctx, s, "/bin/bash", "-l", "-c", "true")
}

func (p curvePoint) name() string { return fmt.Sprintf("%s, %d workers", p.engine, p.workers) }

// series returns the point's figures. Only trials that passed count as work.
func (p curvePoint) series(first curvePoint) (all []Series) {
	add := func(name, unit string, samples ...float64) {
		all = append(all, Series{Name: p.name() + ": " + name, Unit: unit, Samples: samples, Engine: p.engine, Workers: p.workers})
	}
	add("passed", fmt.Sprintf("of %d trials", p.trials), float64(p.passed))
	add("trials", "/min", float64(p.passed)/p.took.Minutes())
	if p.cpu > 0 && p.passed > 0 {
		each := p.cpu.Seconds() / float64(p.passed)
		add("CPU per trial", "s", each)
		if first.cpu > 0 && first.passed > 0 {
			add("CPU per trial ratio", fmt.Sprintf("x %d workers", first.workers), each/(first.cpu.Seconds()/float64(first.passed)))
		}
	}
	if len(p.bystander) > 0 {
		add("bystander", "ms", p.bystander...)
		add("bystander maximum", "ms", Series{Samples: p.bystander}.Percentile(100))
	}
	return all
}
