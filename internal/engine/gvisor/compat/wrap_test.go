package compat

import (
	"testing"

	"gvisor.dev/gvisor/pkg/sentry/kernel"
)

// TestWrapNamed checks that a syscall that has the same number on another architecture is not wrapped.
func TestWrapNamed(t *testing.T) {
	wrapped := 0
	WrapNamed(func(call kernel.SyscallFn) kernel.SyscallFn { wrapped++; return call }, "syslog")
	if tables := len(kernel.SyscallTables()); wrapped != tables {
		t.Errorf("wrapped %d calls in %d tables; want one in each", wrapped, tables)
	}
}

func TestWrappedCallIsLookedUp(t *testing.T) {
	WrapNamed(func(kernel.SyscallFn) kernel.SyscallFn { return nil }, "acct")
	for _, table := range kernel.SyscallTables() {
		if n, err := table.LookupNo("acct"); err != nil || table.Lookup(n) != nil {
			t.Errorf("the table for %s returns the original call: %v", table.Arch, err)
		}
	}
}
