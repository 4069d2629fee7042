package sentrymain

import (
	"fmt"

	"gvisor.dev/gvisor/pkg/bpf"
	"gvisor.dev/gvisor/pkg/seccomp"
	"gvisor.dev/gvisor/pkg/sentry/platform"
	runscboot "gvisor.dev/gvisor/runsc/boot"
	"gvisor.dev/gvisor/runsc/boot/filter"
	"gvisor.dev/gvisor/runsc/config"
)

// Compiling the seccomp filter costs each sentry about 10 ms of CPU time, and the gVisor module has no precompiled filters.
//
//go:generate env CGO_ENABLED=0 go run ./seccompgen seccomp_amd64.go

// installFilter installs the precompiled filter. Only a success disables gVisor's own, which it would compile next.
func installFilter(l *runscboot.Loader, conf *config.Config) {
	program, err := renderFilter(filterOptions(kernelOf(l).SeccompInfo(), controlServer(l).FD()))
	conf.DisableSeccomp = err == nil && seccomp.SetFilter(program) == nil
}

// filterOptions describes a sentry without access to the host's files, network or devices.
func filterOptions(info platform.SeccompInfo, controller int) filter.Options {
	return filter.Options{Platform: info, ControllerFD: uint32(controller), VendorSyscalls: filter.HostVendorSyscalls()} //nolint:gosec // a descriptor
}

func renderFilter(opts filter.Options) ([]bpf.Instruction, error) {
	key := opts.ConfigKey()
	for _, p := range filters() {
		if p.Name == key {
			return p.RenderInstructions(opts.Vars())
		}
	}
	return nil, fmt.Errorf("no precompiled filter for %s", key)
}
