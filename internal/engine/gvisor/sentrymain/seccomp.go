package sentrymain

import (
	"gvisor.dev/gvisor/runsc/boot/filter"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// Compiling the seccomp filter costs each sentry about 10 ms of CPU time. The gVisor module has no precompiled filters and no API to add
// one, so its table is accessed with linkname. A sentry ignores a filter whose options do not match, and compiles its own.
//
//go:generate env CGO_ENABLED=0 go run ./seccompgen seccomp_amd64.go

// registerSeccomp adds our filters to gVisor's table.
func registerSeccomp() {
	filter.GetPrecompiled("") // makes the table
	if private.Filters == nil {
		return
	}
	for _, p := range filters() {
		private.Filters[p.Name] = p
	}
}
