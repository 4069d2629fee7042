// Package kernel runs the processes that execute cells: our drivers, which use pipes, and Jupyter kernels.
//
// One goroutine at a time may run cells in a Kernel. Kill is safe for concurrent use.
package kernel

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

const (
	// MaxOutput limits one output, in bytes.
	MaxOutput = 64 << 20
	// startTimeout limits the start of a kernel.
	startTimeout = time.Minute
	// A kernel ignores an interrupt that arrives before the cell starts, so the first is delayed and others follow.
	interruptDelay, interruptEvery = 100 * time.Millisecond, time.Second
	maxInterrupts                  = 5
)

// The types of Output, which are those of Jupyter's messages.
const (
	Stream  = "stream"
	Display = "display_data"
	Result  = "execute_result"
	Error   = "error"
	// finished follows the last output of a cell.
	finished = "finished"
)

// Output is something that a cell produced.
type Output struct {
	Type string `json:"type"`
	// Name is stdout or stderr.
	Name string `json:"name"`
	Text string `json:"text"`
	// Data has the representations of a value, by MIME type.
	Data       map[string]json.RawMessage `json:"data"`
	ErrorName  string                     `json:"ename"`
	ErrorValue string                     `json:"evalue"`
	Traceback  []string                   `json:"traceback"`
}

// Notice returns a message from the interpreter to the user.
func Notice(format string, args ...any) Output {
	return Output{Type: Stream, Name: "stderr", Text: fmt.Sprintf(format+"\n", args...)}
}

func tooLarge() Output {
	return Notice("An output of more than %d MiB was dropped. Write it to a file instead.", MaxOutput>>20)
}

// Cell is code with its complete environment.
type Cell struct {
	Code string
	Env  map[string]string
}

// changes are variables to set, or to unset if the value is nil.
type changes map[string]*string

func diff(from, to map[string]string) changes {
	c := changes{}
	for name := range from {
		if _, ok := to[name]; !ok {
			c[name] = nil
		}
	}
	for name, value := range to {
		if old, ok := from[name]; !ok || old != value {
			c[name] = &value
		}
	}
	return c
}

// protocol submits cells to a process. It reports their outputs with process.emit, followed by one of the type finished.
type protocol interface {
	submit(code string, env changes) error
}

// Kernel is a running kernel.
type Kernel struct {
	*process
	protocol protocol
	env      map[string]string // of the last cell
}

// Start starts a kernel in a directory and waits until it accepts cells.
func Start(ctx context.Context, spec Spec, cwd string, env map[string]string) (*Kernel, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	p, err := newProcess(cwd, env)
	if err != nil {
		return nil, err
	}
	k := &Kernel{process: p, env: env}
	if spec.clobbersEnv {
		k.env = nil
	}
	if k.protocol, err = spec.start(ctx, p); err != nil {
		p.Kill(err)
		return nil, fmt.Errorf("the %s kernel did not start: %w\n%s", spec.language, p.Err(), spec.hint)
	}
	return k, nil
}

// Run runs a cell and passes its outputs to emit. Canceling ctx interrupts the cell. An error means that the kernel has exited.
func (k *Kernel) Run(ctx context.Context, cell Cell, emit func(Output)) error {
	outputs, stop := k.listen()
	defer stop()
	if err := k.protocol.submit(cell.Code, diff(k.env, cell.Env)); err != nil {
		k.Kill(err)
	}
	k.env = cell.Env
	var interrupt <-chan time.Time
	for canceled, sent := ctx.Done(), 0; ; {
		select {
		case out := <-outputs:
			if out.Type == finished {
				return nil
			}
			emit(out)
		case <-canceled:
			canceled, interrupt = nil, time.After(interruptDelay)
		case <-interrupt:
			if sent++; sent > maxInterrupts {
				k.Kill(errors.New("a cell timed out and ignored the interrupt"))
			}
			k.interrupt()
			interrupt = time.After(interruptEvery)
		case <-k.exited:
			return k.Err()
		}
	}
}
