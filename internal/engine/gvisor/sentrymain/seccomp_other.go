//go:build !amd64

package sentrymain

import "gvisor.dev/gvisor/pkg/seccomp/precompiledseccomp"

// FilterVersion is empty, because each sentry compiles its own filter on this architecture. To change that, run seccompgen on such a host
// and commit the result.
const FilterVersion = ""

func filters() []precompiledseccomp.Program { return nil }
