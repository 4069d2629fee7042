package interpreter

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/cloister-dev/cloister/internal/guest/interpreter/kernel"
)

// maxContexts limits the contexts, which callers can create without a token. A context has no process until its first cell.
const maxContexts = 256

type contextInfo struct {
	ID       string `json:"id"`
	Language string `json:"language"`
	Cwd      string `json:"cwd"`
}

// contexts are the contexts of a sandbox.
type contexts struct {
	cwd string

	mu  sync.Mutex
	all []*codeContext // oldest first
}

func newContexts(cwd string) *contexts {
	cs := &contexts{cwd: cwd}
	for _, language := range []string{"python", "javascript"} {
		_, _ = cs.byLanguage(language) // both are known
	}
	return cs
}

// add requires mu.
func (cs *contexts) add(language, cwd string, isDefault bool) (*codeContext, error) {
	spec, err := kernel.Find(language)
	if err != nil {
		return nil, err
	}
	c := &codeContext{contextInfo: contextInfo{strings.ToLower(rand.Text()), language, cwd}, spec: spec, isDefault: isDefault, turn: make(chan struct{}, 1)}
	cs.all = append(cs.all, c)
	return c, nil
}

func (cs *contexts) create(language, cwd string) (*codeContext, error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if len(cs.all) >= maxContexts {
		return nil, errorf(http.StatusTooManyRequests, "the sandbox has reached the limit of %d contexts; remove one first", maxContexts)
	}
	return cs.add(kernel.Language(language), cmp.Or(cwd, cs.cwd), false)
}

// byLanguage returns the default context of a language, and creates it if necessary.
func (cs *contexts) byLanguage(language string) (*codeContext, error) {
	language = kernel.Language(language)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if i := slices.IndexFunc(cs.all, func(c *codeContext) bool { return c.isDefault && c.Language == language }); i >= 0 {
		return cs.all[i], nil
	}
	return cs.add(language, cs.cwd, true)
}

func (cs *contexts) byID(id string) (*codeContext, error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if i := slices.IndexFunc(cs.all, func(c *codeContext) bool { return c.ID == id }); i >= 0 {
		return cs.all[i], nil
	}
	return nil, errorf(http.StatusNotFound, "context %.80q does not exist", id)
}

func (cs *contexts) list() []contextInfo {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	list := make([]contextInfo, 0, len(cs.all))
	for _, c := range cs.all {
		list = append(list, c.contextInfo)
	}
	return list
}

func (cs *contexts) restart(id string) error {
	c, err := cs.byID(id)
	if err == nil {
		c.stop(errRestarted)
	}
	return err
}

func (cs *contexts) remove(id string) error {
	c, err := cs.byID(id)
	if err != nil {
		return err
	}
	c.stop(errRemoved)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.all = slices.DeleteFunc(cs.all, func(other *codeContext) bool { return other == c })
	return nil
}

var (
	errRestarted = errors.New("the context was restarted")
	errRemoved   = errors.New("the context was removed")
)

// codeContext runs one cell at a time in a kernel, which it starts when necessary.
type codeContext struct {
	contextInfo
	spec      kernel.Spec
	isDefault bool

	turn  chan struct{} // held while a cell runs
	count int           // cells in the current kernel

	mu      sync.Mutex // held while a kernel starts, so that stop cannot miss it
	kernel  *kernel.Kernel
	removed bool
}

func (c *codeContext) stop(why error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.kernel != nil {
		c.kernel.Kill(why)
	}
	c.kernel, c.removed = nil, c.removed || errors.Is(why, errRemoved)
}

// ensureKernel returns a running kernel. It reports an exit that no client has seen.
func (c *codeContext) ensureKernel(ctx context.Context, env map[string]string, emit func(kernel.Output)) (k *kernel.Kernel, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.removed:
		return nil, errRemoved
	case c.kernel == nil:
	case c.kernel.Err() == nil:
		return c.kernel, nil
	default:
		emit(kernel.Notice("The kernel was restarted and has lost its state: %v", c.kernel.Err()))
	}
	if err := os.MkdirAll(c.Cwd, 0o755); err != nil { //nolint:gosec // a working directory
		return nil, err
	}
	c.count = 0
	c.kernel, err = kernel.Start(context.WithoutCancel(ctx), c.spec, c.Cwd, env) // a client with a short timeout can retry
	return c.kernel, err
}

func (c *codeContext) run(ctx context.Context, req *executeRequest, sandboxEnv map[string]string, out *response) {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return
	}
	k, err := c.ensureKernel(ctx, sandboxEnv, out.output)
	if err != nil {
		out.fail("KernelUnavailable", err.Error(), "")
	}
	if err != nil || ctx.Err() != nil {
		return
	}
	c.count++
	out.write(line{"type": "number_of_executions", "execution_count": c.count})
	cell := kernel.Cell{Code: req.Code, Env: maps.Clone(sandboxEnv)}
	maps.Copy(cell.Env, req.Env)
	if err := k.Run(ctx, cell, out.output); err != nil && ctx.Err() == nil {
		out.fail("KernelDied", err.Error()+"\nThe next cell starts a new kernel.", "")
		c.stop(err)
	}
}
