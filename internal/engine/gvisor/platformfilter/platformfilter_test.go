package platformfilter

import (
	"math/rand/v2"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/bpf"
	"gvisor.dev/gvisor/pkg/seccomp"
	"gvisor.dev/gvisor/pkg/seccomp/precompiledseccomp"
	"gvisor.dev/gvisor/pkg/sentry/platform/kvm"
	"gvisor.dev/gvisor/pkg/sentry/platform/kvm/mmapfilter"
	"gvisor.dev/gvisor/pkg/sentry/platform/systrap"
	"gvisor.dev/gvisor/pkg/sentry/platform/systrap/stubfilter"
)

const stub, stubSize = 0x7f00_0000_0000, 0x4000

// On amd64, this compares the rules with gVisor's bytecode. On arm64, it fails unless the redirection works.
func TestPlatformsGetTheirFilters(t *testing.T) {
	if err := Install(); err != nil {
		t.Fatal(err)
	}
	vars := map[string]precompiledseccomp.Values{
		stubfilter.StubProcessName:  stubfilter.StubProcessVars(stub, stubSize),
		stubfilter.SysmsgThreadName: stubfilter.SysmsgThreadVars(stub, stub+0x1000),
	}
	for _, name := range slices.Concat(systrap.ListPrecompiled(), kvm.ListPrecompiled()) {
		t.Run(name, func(t *testing.T) {
			program, _ := systrap.GetPrecompiled(name)
			if name == mmapfilter.ProgramName {
				program, _ = kvm.GetPrecompiled(name)
			}
			compare(t, compiled(t)(program.RenderInstructions(vars[name])), compiled(t)(render(program, vars[name])))
		})
	}
}

func compiled(t *testing.T) func([]bpf.Instruction, error) bpf.Program {
	t.Helper()
	return func(instructions []bpf.Instruction, err error) bpf.Program {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		program, err := bpf.Compile(instructions, false)
		if err != nil {
			t.Fatal(err)
		}
		return program
	}
}

// compare checks that two filters agree on random system calls, and that they do not treat all of them alike.
func compare(t *testing.T, got, want bpf.Program) {
	t.Helper()
	random := rand.New(rand.NewPCG(1, 2))
	values := []uint64{0, 0, 0, 1, unix.PROT_EXEC, uint64(unix.SIGSTOP), stubSize, stub, stub + 0x2000}
	pick := func() uint64 { return values[random.IntN(len(values))] }
	actions := map[uint32]bool{}
	for i := range int32(50_000) {
		call := linux.SeccompData{Nr: i % 500, Arch: seccomp.LINUX_AUDIT_ARCH, InstructionPointer: pick()}
		for arg := range call.Args {
			call.Args[arg] = pick()
		}
		input := seccomp.DataAsBPFInput(&call, make([]byte, call.SizeBytes()))
		action, err := bpf.Exec[bpf.NativeEndian](got, input)
		expected, wantErr := bpf.Exec[bpf.NativeEndian](want, input)
		if action != expected || err != nil || wantErr != nil {
			t.Fatalf("%+v: got action %#x, %v; want %#x, %v", call, action, err, expected, wantErr)
		}
		actions[action] = true
	}
	if len(actions) < 2 {
		t.Errorf("got the actions %v, want at least two", actions)
	}
}

func TestUnknownFilterIsAnError(t *testing.T) {
	if got, err := render(precompiledseccomp.Program{Name: "other"}, nil); err == nil {
		t.Errorf("got %v, want an error", got)
	}
}

func TestBranch(t *testing.T) {
	for distance, want := range map[int]uint32{8: 0x14000002, -4: 0x17ffffff, 1<<27 - 4: 0x15ffffff, -1 << 27: 0x16000000, 1 << 27: 0, -1<<27 - 4: 0} {
		if got, err := branch(distance); got != want || (err != nil) != (want == 0) {
			t.Errorf("branch(%d) = %#x, %v; want %#x", distance, got, err, want)
		}
	}
}
