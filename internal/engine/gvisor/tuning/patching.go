package tuning

import (
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/platform"
)

// patchAfter is the number of system calls and faults after which a thread's savings are likely to exceed the cost of its patches.
const patchAfter = 1000

// PatchLate returns a systrap platform that patches no system calls in short-lived processes.
//
// systrap rewrites each call site at its first use, which saves a signal in later calls. Each patch copies a page of code and splits its
// mapping, and each fork then maps the pieces. Most processes of a shell script exit before that pays off.
func PatchLate(p platform.Platform) platform.Platform { return latePlatform{p} }

type latePlatform struct{ platform.Platform }

// NewContext implements platform.Platform.
func (p latePlatform) NewContext(ctx context.Context) platform.Context {
	return &lateContext{Context: p.Platform.NewContext(ctx)}
}

// lateContext runs one thread. Only the thread's goroutine uses its own fields.
type lateContext struct {
	platform.Context

	switches int
	memory   unpatchable
}

// Switch implements platform.Context.
func (c *lateContext) Switch(ctx context.Context, mm platform.MemoryManager, ac *arch.Context64, cpu int32) (*linux.SignalInfo, hostarch.AccessType, error) {
	if c.switches < patchAfter {
		c.switches++
		c.memory = unpatchable{mm, ac}
		defer func() { c.memory = unpatchable{} }()
		mm = &c.memory
	}
	return c.Context.Switch(ctx, mm, ac, cpu)
}

// PrepareExecve implements platform.Context.
func (c *lateContext) PrepareExecve() {
	c.switches = 0
	c.Context.PrepareExecve()
}

// unpatchable is an address space in which systrap cannot begin to patch. The patches that it has inherited still work.
type unpatchable struct {
	platform.MemoryManager

	thread *arch.Context64
}

// FindVMAByName implements platform.MemoryManager. systrap looks for its table of trampolines before its first patch, and gives up if the
// table has an offset. It also looks for it when it interrupts a thread in a trampoline, and then needs the truth.
func (m *unpatchable) FindVMAByName(within hostarch.AddrRange, name string) (start hostarch.Addr, offset uint64, err error) {
	if within.Contains(hostarch.Addr(m.thread.IP())) {
		return m.MemoryManager.FindVMAByName(within, name)
	}
	return 0, 1, nil
}
