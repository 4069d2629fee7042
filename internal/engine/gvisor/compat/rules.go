package compat

import (
	"reflect"
	"runtime"
	"sync"
	"weak"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/marshal"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/socket/netfilter"
	"gvisor.dev/gvisor/pkg/sentry/socket/netstack"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// iptables reads a whole table, changes it and writes it back. gVisor's listing is lossy: it omits the "!" of "! -i DEVICE", and changes the
// revisions of matches and targets, so that iptables cannot find a rule to delete it. The sentry therefore lists what was last written.

// written maps the first rule of a table, as a weak pointer, to the table in the format that iptables writes.
var written sync.Map //nolint:gochecknoglobals // a sentry has one guest

// ruleTable identifies a table of iptables or ip6tables.
type ruleTable struct {
	stack *stack.Stack
	name  string
	ipv6  bool
}

func (r ruleTable) rulesIn(tables *stack.IPTables) []stack.Rule {
	id, ok := map[string]stack.TableID{"nat": stack.NATID, "filter": stack.FilterID, "mangle": stack.MangleID, "raw": stack.RawID}[r.name]
	if !ok {
		return nil
	}
	return tables.GetTable(id, r.ipv6).Rules
}

// source returns the bytes from which the table was built, or nil.
func (r ruleTable) source() (raw []byte) {
	if rules := r.rulesIn(r.stack.IPTables()); len(rules) > 0 {
		found, _ := written.Load(weak.Make(&rules[0]))
		raw, _ = found.([]byte)
	}
	return raw
}

// remember records the source of a table that gVisor has just accepted.
func remember(s *stack.Stack, raw []byte, ipv6 bool) {
	var head linux.IPTReplace
	head.UnmarshalBytes(raw)
	if rules := (ruleTable{s, head.Name.String(), ipv6}).rulesIn(s.IPTables()); len(rules) > 0 {
		key := weak.Make(&rules[0])
		written.Store(key, raw)
		runtime.AddCleanup(&rules[0], written.Delete, any(key))
	}
}

// restoreTable writes a table of a checkpoint. gVisor rejects the rule that translateForwarded added before 0.6, which then adds another.
func restoreTable(s *stack.Stack, raw []byte, ipv6 bool) {
	if len(raw) >= linux.SizeOfIPTReplace && netfilter.SetEntries(auth.NewRootUserNamespace(), s, raw, ipv6) == nil {
		remember(s, raw, ipv6)
	}
}

// changedTables returns the tables that differ from those of a new network, in the format that iptables writes.
func changedTables(s *stack.Stack, ipv6 bool) (all [][]byte) {
	defaults := netfilter.DefaultLinuxTables(s.Clock(), s.InsecureRNG())
	for _, name := range []string{"nat", "filter", "mangle", "raw"} {
		r := ruleTable{s, name, ipv6}
		raw := r.source()
		if raw == nil && !ipv6 && !reflect.DeepEqual(r.rulesIn(s.IPTables()), r.rulesIn(defaults)) {
			raw = r.encode()
		}
		if raw != nil {
			all = append(all, raw)
		}
	}
	return all
}

// encode returns gVisor's listing of an IPv4 table without a source, or nil.
func (r ruleTable) encode() []byte {
	var head linux.IPTReplace
	copy(head.Name[:], r.name)
	entries, info, err := private.RuleTable(r.stack, head.Name)
	if err != nil {
		return nil
	}
	head.ValidHooks, head.NumEntries, head.Size = info.ValidHooks, info.NumEntries, info.Size
	head.HookEntry, head.Underflow = info.HookEntry, info.Underflow
	return append(marshal.Marshal(&head), marshal.Marshal(&entries)[linux.SizeOfIPTGetEntries:]...)
}

// rulesOf returns the stack that a call with one of the options addresses, or nil. IPv6 has the same option numbers and headers.
func rulesOf(t *kernel.Task, args arch.SyscallArguments, first, last int32) *stack.Stack {
	if level, option := args[1].Int(), args[2].Int(); level != linux.SOL_IP && level != linux.SOL_IPV6 || option < first || option > last {
		return nil
	}
	if s, ok := t.NetworkContext().(*netstack.Stack); ok {
		return s.Stack
	}
	return nil
}

// recordRules wraps setsockopt.
func recordRules(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		result, control, err := call(t, n, args)
		if s := rulesOf(t, args, linux.IPT_SO_SET_REPLACE, linux.IPT_SO_SET_REPLACE); s != nil && err == nil && args[4].Int() >= linux.SizeOfIPTReplace {
			raw := make([]byte, args[4].Int()) // gVisor has accepted this size
			if _, err := t.CopyInBytes(args[3].Pointer(), raw); err == nil {
				remember(s, raw, args[1].Int() == linux.SOL_IPV6)
				saveNetworks(t.Kernel())
			}
		}
		return result, control, err
	}
}

// listRules wraps getsockopt.
func listRules(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		s := rulesOf(t, args, linux.IPT_SO_GET_INFO, linux.IPT_SO_GET_ENTRIES)
		if s == nil || !t.HasCapabilityIn(linux.CAP_NET_ADMIN, t.NetworkNamespace().UserNamespace()) {
			return call(t, n, args)
		}
		var asked linux.IPTGetEntries             // both requests start with the table's name
		_, _ = asked.CopyIn(t, args[3].Pointer()) // otherwise the name is empty
		raw := ruleTable{s, asked.Name.String(), args[1].Int() == linux.SOL_IPV6}.source()
		if raw == nil {
			return call(t, n, args)
		}
		var head linux.IPTReplace
		entries := head.UnmarshalBytes(raw)
		if args[2].Int() == linux.IPT_SO_GET_INFO {
			info := linux.IPTGetinfo{
				Name: head.Name, ValidHooks: head.ValidHooks, HookEntry: head.HookEntry, Underflow: head.Underflow, NumEntries: head.NumEntries, Size: head.Size,
			}
			_, err := info.CopyOut(t, args[3].Pointer())
			return 0, nil, err
		}
		if asked.Size != head.Size {
			return 0, nil, linuxerr.EAGAIN // the table has changed
		}
		_, err := t.CopyOutBytes(args[3].Pointer()+linux.SizeOfIPTGetEntries, entries[:min(len(entries), int(head.Size))])
		return 0, nil, err
	}
}
