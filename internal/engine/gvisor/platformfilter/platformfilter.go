// Package platformfilter gives gVisor's platforms seccomp filters for arm64.
//
// gVisor's Go module has these filters precompiled for amd64, and uses that bytecode on every architecture. On arm64, systrap would panic
// at its start, and KVM would miss new mappings. The module also has the filters' rules, but no hook to use them. So this package redirects
// the method that renders the bytecode to a function that compiles the rules. It has no state.
package platformfilter

import (
	"fmt"
	"reflect"
	"runtime"

	"gvisor.dev/gvisor/pkg/bpf"
	"gvisor.dev/gvisor/pkg/seccomp"
	"gvisor.dev/gvisor/pkg/seccomp/precompiledseccomp"
	"gvisor.dev/gvisor/pkg/sentry/platform/kvm/mmapfilter"
	"gvisor.dev/gvisor/pkg/sentry/platform/systrap/stubfilter"
)

// Install makes the platforms compile their filters on arm64. No other precompiled filter can be rendered afterwards.
// Preconditions: no platform has been created.
func Install() error {
	if runtime.GOARCH != "arm64" {
		return nil
	}
	original := precompiledseccomp.Program.RenderInstructions
	if err := redirect(reflect.ValueOf(original).UnsafePointer(), reflect.ValueOf(render).UnsafePointer()); err != nil {
		return fmt.Errorf("replace the seccomp filters of the platforms: %w", err)
	}
	return nil
}

// render replaces RenderInstructions, and must have its signature.
func render(p precompiledseccomp.Program, vars precompiledseccomp.Values) ([]bpf.Instruction, error) {
	var rules *seccomp.Program
	switch p.Name {
	case stubfilter.StubProcessName:
		rules = stubfilter.StubProcess(vars)
	case stubfilter.SysmsgThreadName:
		rules = stubfilter.SysmsgThread(vars)
	case stubfilter.SyscallThreadName:
		rules = stubfilter.SyscallThread(vars)
	case mmapfilter.ProgramName:
		rules = mmapfilter.Program(vars)
	default:
		return nil, fmt.Errorf("no rules for seccomp filter %q", p.Name)
	}
	instructions, _, err := rules.Build()
	return instructions, err
}
