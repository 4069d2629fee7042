package bench

import (
	"context"
	_ "embed"
	"fmt"
	"io"
	"maps"
	"math"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

//go:embed work.sh
var workScript string

// stepTimes has the milliseconds of each step of one run of the script.
type stepTimes map[string]float64

func parseSteps(output string) stepTimes {
	times := stepTimes{}
	for line := range strings.Lines(output) {
		var name string
		var micros int64
		if _, err := fmt.Sscan(line, &name, &micros); err == nil && micros > 0 {
			times[clientconn.Printable(name)] = float64(micros) / 1000
		}
	}
	return times
}

// work runs the script in a sandbox of each engine and, on the daemon's host, with the host's own tools.
func (b *bench) work(ctx context.Context) (Result, error) {
	guests, skipped, err := b.createOnEachEngine(ctx)
	for _, g := range guests {
		defer b.kill(ctx, g.Sandbox)
	}
	if err != nil {
		return Result{}, err
	}
	inside, host := make([][]stepTimes, len(guests)), make([]stepTimes, b.rounds())
	for round := range host {
		for i, g := range guests {
			var out strings.Builder
			start := &process.StartRequest{Process: &process.ProcessConfig{Cmd: "/bin/bash", Args: []string{"-c", workScript}}, Stdin: new(false)}
			if err := g.Run(ctx, start, nil, &out, io.Discard); err != nil {
				return Result{}, err
			}
			inside[i] = append(inside[i], parseSteps(out.String()))
		}
		if b.Conn.Local {
			if host[round], err = workOnHost(ctx); err != nil {
				return Result{}, fmt.Errorf("run the workload on this host: %w", err)
			}
		}
	}
	result := Result{Series: compareSteps(inside[0], host), Errors: skipped}
	for i, g := range guests[1:] {
		for _, s := range compareSteps(inside[i+1], host) {
			s.Name = types.Engine(g.Sandbox.Engine).String() + ": " + s.Name
			result.Series = append(result.Series, s)
		}
	}
	return result, nil
}

// createOnEachEngine creates a sandbox with the default engine, and then one with each other engine of its node that is not emulated. The
// caller kills them, also after an error.
func (b *bench) createOnEachEngine(ctx context.Context) (guests []*clientconn.Guest, skipped []string, err error) {
	first, err := b.createSized(ctx, client.Resources{MemoryBytes: 1 << 30})
	if err != nil {
		return nil, nil, err
	}
	guests = append(guests, first)
	node, err := b.Conn.API.GetNode(ctx, first.Sandbox.NodeID)
	if err != nil {
		return guests, []string{"other engines skipped: " + err.Error()}, ctx.Err()
	}
	for _, e := range []types.Engine{types.EngineGVisor, types.EngineContainer, types.EngineQEMU} {
		switch {
		case string(e) == first.Sandbox.Engine, e.NodeCapability() != "" && !slices.Contains(node.Engines, e.NodeCapability()):
			continue
		case e.UsesVM() && node.Labels[types.LabelAccel] != "kvm":
			_, _ = fmt.Fprintf(b.Progress, "the engine %s is omitted, because its VMs are emulated\n", e)
			continue
		}
		g, err := b.createAndConnect(ctx, client.CreateSandboxRequest{Resources: first.Sandbox.Resources, Metadata: map[string]string{types.KeyEngine: e.String()}})
		if err != nil {
			skipped = append(skipped, fmt.Sprintf("engine %s skipped: %v", e, err))
			continue
		}
		guests = append(guests, g)
	}
	return guests, skipped, ctx.Err()
}

func workOnHost(ctx context.Context) (stepTimes, error) {
	cmd := exec.CommandContext(ctx, "/bin/bash", "-c", workScript) //nolint:gosec // an embedded script
	cmd.Env = []string{"PATH=/usr/bin:/bin"}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // the script then deletes its files
	out, err := cmd.Output()
	return parseSteps(string(out)), err
}

// compareSteps returns the times of each step. For the steps that the host ran too, it adds their ratios and the geometric mean.
func compareSteps(inside, host []stepTimes) (all []Series) {
	const times = "x host"
	mean := Series{Name: "geometric mean", Unit: times}
	logSum, compared := make([]float64, len(inside)), make([]float64, len(inside))
	for _, name := range slices.Sorted(maps.Keys(inside[0])) {
		took, ratio := Series{Name: name, Unit: "ms"}, Series{Name: name + " ratio", Unit: times}
		for i := range inside {
			own, native := inside[i][name], host[i][name]
			if own > 0 {
				took.Samples = append(took.Samples, own)
			}
			if own > 0 && native > 0 {
				ratio.Samples, logSum[i], compared[i] = append(ratio.Samples, own/native), logSum[i]+math.Log(own/native), compared[i]+1
			}
		}
		all = append(all, took, ratio)
	}
	for i, n := range compared {
		if n > 0 {
			mean.Samples = append(mean.Samples, math.Exp(logSum[i]/n))
		}
	}
	return slices.DeleteFunc(append(all, mean), func(s Series) bool { return len(s.Samples) == 0 })
}
