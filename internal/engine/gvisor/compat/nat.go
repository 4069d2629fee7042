package compat

import (
	"fmt"
	"maps"
	"slices"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/marshal"
	"gvisor.dev/gvisor/pkg/sentry/socket/netfilter"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// translateForwarded masquerades forwarded packets, such as those of a Docker that adds no rules. The host accepts only the guest's own
// address. A NAT table that the guest has changed is left alone.
func translateForwarded(s *stack.Stack) error {
	const natRules = 5 // in an unmodified table
	if len(s.IPTables().GetTable(stack.NATID, false).Rules) != natRules {
		return nil
	}
	device, address, ok := uplink(s)
	if !ok {
		return nil
	}
	if err := netfilter.SetEntries(nil, s, natTable(device, address), false); err != nil {
		return fmt.Errorf("translate forwarded packets: %w", err.ToError())
	}
	return nil
}

// uplink returns the guest's uplink, which is the first interface other than the loopback, and its address.
func uplink(s *stack.Stack) (string, tcpip.Address, bool) {
	all := s.NICInfo()
	for _, id := range slices.Sorted(maps.Keys(all)) {
		if all[id].Flags.Loopback {
			continue
		}
		for _, a := range all[id].ProtocolAddresses {
			if a.Protocol == header.IPv4ProtocolNumber {
				return all[id].Name, a.AddressWithPrefix.Address, all[id].Kind == ""
			}
		}
	}
	return "", tcpip.Address{}, false
}

// natTable returns the table that iptables would send for: -t nat -A POSTROUTING ! -s ADDRESS -o DEVICE -j MASQUERADE.
func natTable(device string, address tcpip.Address) []byte {
	accept := marshal.Marshal(&linux.XTStandardTarget{
		Target: linux.XTEntryTarget{TargetSize: linux.SizeOfXTStandardTarget}, Verdict: -linux.NF_ACCEPT - 1,
	})
	masquerade := linux.XTNATTargetV0{Target: linux.XTEntryTarget{TargetSize: linux.SizeOfXTNATTargetV0}}
	copy(masquerade.Target.Name[:], netfilter.MasqueradeTargetName)
	masquerade.NfRange.RangeSize = 1
	end := linux.XTErrorTarget{Target: linux.XTEntryTarget{TargetSize: linux.SizeOfXTErrorTarget}}
	copy(end.Target.Name[:], netfilter.ErrorTargetName)
	copy(end.Name[:], netfilter.ErrorTargetName)

	forwarded := linux.IPTIP{Src: address.As4(), SrcMask: [4]byte{255, 255, 255, 255}, InverseFlags: linux.IPT_INV_SRCIP}
	copy(forwarded.OutputInterface[:], device)
	for i := range len(device) + 1 {
		forwarded.OutputInterfaceMask[i] = 0xff
	}

	var rules []byte
	at := func(filter linux.IPTIP, target []byte) uint32 {
		offset := len(rules)
		rules = append(rules, marshal.Marshal(&linux.IPTEntry{
			IP: filter, TargetOffset: linux.SizeOfIPTEntry, NextOffset: uint16(linux.SizeOfIPTEntry + len(target)), //nolint:gosec // below 200
		})...)
		rules = append(rules, target...)
		return uint32(offset) //nolint:gosec // six rules
	}
	head := linux.IPTReplace{NumEntries: 6} //nolint:mnd // below
	copy(head.Name[:], "nat")
	for _, hook := range []int{linux.NF_INET_PRE_ROUTING, linux.NF_INET_LOCAL_IN, linux.NF_INET_LOCAL_OUT} {
		head.HookEntry[hook] = at(linux.IPTIP{}, accept)
		head.Underflow[hook] = head.HookEntry[hook]
		head.ValidHooks |= 1 << hook
	}
	head.ValidHooks |= 1 << linux.NF_INET_POST_ROUTING
	head.HookEntry[linux.NF_INET_POST_ROUTING] = at(forwarded, marshal.Marshal(&masquerade))
	head.Underflow[linux.NF_INET_POST_ROUTING] = at(linux.IPTIP{}, accept)
	at(linux.IPTIP{}, marshal.Marshal(&end))
	head.Size = uint32(len(rules)) //nolint:gosec // as above
	return append(marshal.Marshal(&head), rules...)
}
