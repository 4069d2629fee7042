package mounts

import (
	"fmt"

	"gvisor.dev/gvisor/pkg/bpf"
	"gvisor.dev/gvisor/pkg/seccomp"
	fsgofer "gvisor.dev/gvisor/runsc/gofer/fs"
	"gvisor.dev/gvisor/runsc/gofer/fs/filter/config"
)

// seccompFilter returns the mount server's seccomp filter: gVisor's rules for its file server, and ownRules. Compiling it is slow, so a
// precompiled filter is used if this architecture has one, see TestFilterIsExact.
func seccompFilter() (filter []bpf.Instruction, err error) {
	if filter = unpackFilter(compiledFilter()); len(filter) == 0 {
		if filter, err = compileFilter(); err != nil {
			return nil, fmt.Errorf("compile the seccomp filter: %w", err)
		}
	}
	for i := range filter {
		if filter[i].K == anyDirectory {
			filter[i].K = uint32(fsgofer.ProcSelfFD()) //nolint:gosec // a descriptor
		}
	}
	return filter, nil
}

// anyDirectory stands for gVisor's descriptor of /proc/self/fd in a compiled filter.
const anyDirectory = 0x7654_3210

// compileFilter compiles the filter. The result contains this process's PID, which must be 1.
func compileFilter() ([]bpf.Instruction, error) {
	rules, deny := config.Rules(config.Options{HostFS: config.HostFSReadWrite, ProcSelfFD: anyDirectory, ExtraRules: []seccomp.SyscallRules{ownRules()}})
	program := seccomp.Program{RuleSets: []seccomp.RuleSet{{Rules: deny}, {Rules: rules, Action: seccomp.Allow}}}
	filter, _, err := program.Build()
	return filter, err
}

// An instruction is packed into one number.
const (
	opShift    = 48
	trueShift  = 40
	falseShift = 32
)

func packFilter(filter []bpf.Instruction) []uint64 {
	out := make([]uint64, len(filter))
	for i, in := range filter {
		out[i] = uint64(in.OpCode)<<opShift | uint64(in.JumpIfTrue)<<trueShift | uint64(in.JumpIfFalse)<<falseShift | uint64(in.K)
	}
	return out
}

func unpackFilter(packed []uint64) []bpf.Instruction {
	out := make([]bpf.Instruction, len(packed))
	for i, n := range packed {
		//nolint:gosec // parts of the number
		out[i] = bpf.Instruction{OpCode: uint16(n >> opShift), JumpIfTrue: uint8(n >> trueShift), JumpIfFalse: uint8(n >> falseShift), K: uint32(n)}
	}
	return out
}
