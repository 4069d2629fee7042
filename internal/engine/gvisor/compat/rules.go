package compat

import (
	"reflect"
	"unsafe"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/marshal"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/socket/netfilter"
	"gvisor.dev/gvisor/pkg/sentry/socket/netstack"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// ruleTable identifies a table of iptables or ip6tables.
type ruleTable struct {
	name string
	ipv6 bool
}

func (r ruleTable) rulesIn(tables *stack.IPTables) []stack.Rule {
	id, ok := map[string]stack.TableID{"nat": stack.NATID, "filter": stack.FilterID, "mangle": stack.MangleID, "raw": stack.RawID}[r.name]
	if !ok {
		return nil
	}
	return tables.GetTable(id, r.ipv6).Rules
}

// changedTables returns the tables that differ from those of a new network, in the format that iptables writes.
func changedTables(s *stack.Stack, ipv6 bool) (all [][]byte) {
	defaults := netfilter.DefaultLinuxTables(s.Clock(), s.InsecureRNG())
	for _, name := range []string{"nat", "filter", "mangle", "raw"} {
		if r := (ruleTable{name, ipv6}); !reflect.DeepEqual(r.rulesIn(s.IPTables()), r.rulesIn(defaults)) {
			if table, err := r.encode(s); err == nil {
				all = append(all, table)
			}
		}
	}
	return all
}

func (r ruleTable) encode(s *stack.Stack) ([]byte, error) {
	var head linux.IPTReplace
	copy(head.Name[:], r.name)
	var listing marshal.Marshallable
	var info linux.IPTGetinfo
	var err error
	if r.ipv6 {
		entries := new(linux.KernelIP6TGetEntries)
		*entries, info, err = private.RuleTable6(s, head.Name)
		listing = entries
	} else {
		entries := new(linux.KernelIPTGetEntries)
		*entries, info, err = private.RuleTable(s, head.Name)
		listing = entries
	}
	if err != nil {
		return nil, err
	}
	head.ValidHooks, head.NumEntries, head.Size = info.ValidHooks, info.NumEntries, info.Size
	head.HookEntry, head.Underflow = info.HookEntry, info.Underflow
	entries := marshal.Marshal(listing)[linux.SizeOfIPTGetEntries:]
	r.correctListing(s, entries)
	return append(marshal.Marshal(&head), entries...), nil
}

// correctListing adds what gVisor omits when it lists a table: the "!" of "! -i DEVICE", and the revisions of matches. iptables writes
// that listing back with each change, and so does a restore.
func (r ruleTable) correctListing(s *stack.Stack, entries []byte) {
	size, flagsAt, nextAt := linux.SizeOfIPTEntry, unsafe.Offsetof(linux.IPTIP{}.InverseFlags), unsafe.Offsetof(linux.IPTEntry{}.NextOffset)
	if r.ipv6 {
		size, flagsAt, nextAt = linux.SizeOfIP6TEntry, unsafe.Offsetof(linux.IP6TIP{}.InverseFlags), unsafe.Offsetof(linux.IP6TEntry{}.NextOffset)
	}
	rules := r.rulesIn(s.IPTables())
	for i := 0; i < len(rules) && len(entries) >= size; i++ {
		if rules[i].Filter.InputInterfaceInvert {
			entries[flagsAt] |= linux.IPT_INV_VIA_IN // the same bit for IPv6
		}
		markRevisions(rules[i].Matchers, entries[size:])
		entries = entries[min(int(hostarch.ByteOrder.Uint16(entries[nextAt:])), len(entries)):]
	}
}

func markRevisions(matchers []stack.Matcher, matches []byte) {
	const revisionAt = unsafe.Offsetof(linux.XTEntryMatch{}.Revision)
	for i := 0; i < len(matchers) && len(matches) >= linux.SizeOfXTEntryMatch; i++ {
		switch reflect.Indirect(reflect.ValueOf(matchers[i])).Type().Name() {
		case "addrTypeMatcher", "MarkMatcher", "multiportMatcherV1", "OwnerMatcherV1":
			matches[revisionAt] = 1
		}
		matches = matches[min(int(hostarch.ByteOrder.Uint16(matches)), len(matches)):]
	}
}

// listCorrectly wraps getsockopt.
func listCorrectly(call kernel.SyscallFn) kernel.SyscallFn {
	const maxTable = 16 << 20
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		result, control, err := call(t, n, args)
		level := args[1].Int()
		if err != nil || level != linux.SOL_IP && level != linux.SOL_IPV6 || args[2].Int() != linux.IPT_SO_GET_ENTRIES {
			return result, control, err
		}
		var head linux.IPTGetEntries
		s, ok := t.NetworkContext().(*netstack.Stack)
		if _, err := head.CopyIn(t, args[3].Pointer()); err != nil || !ok || head.Size > maxTable {
			return result, control, err
		}
		at, entries := args[3].Pointer()+linux.SizeOfIPTGetEntries, make([]byte, head.Size)
		if _, err = t.CopyInBytes(at, entries); err == nil {
			ruleTable{head.Name.String(), level == linux.SOL_IPV6}.correctListing(s.Stack, entries)
			_, err = t.CopyOutBytes(at, entries)
		}
		return result, control, err
	}
}
