package systemd

import (
	"os"
	"runtime/debug"
	"slices"
	"strings"
)

// AbortOnCrash makes a panic or a fatal error kill this process with SIGABRT, if environ shows that a unit runs it. By default the Go runtime
// exits with code 2, which installed units treat as invalid settings and do not restart.
func AbortOnCrash(environ []string) {
	inUnit := slices.ContainsFunc(environ, func(kv string) bool { return strings.HasPrefix(kv, "INVOCATION_ID=") })
	if !inUnit || slices.Contains(environ, "GOTRACEBACK=crash") { // the operator wants a complete core dump
		return
	}
	// The daemon's memory contains keys. RLIMIT_CORE would not stop a core dump that is piped to a program, see core(5).
	_ = os.WriteFile("/proc/self/coredump_filter", []byte("0"), 0) // missing on a kernel without core dumps
	debug.SetTraceback("crash")
}
