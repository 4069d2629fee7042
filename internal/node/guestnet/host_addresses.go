package guestnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// setHost has the host's addresses. It exists only on a kernel without nft_fib_inet.
const setHost = "host"

// toHost matches by whether the destination is an address of the host.
func (r ruleSet) toHost(op expr.CmpOp) []expr.Any { return r.hostAddress(16, op) }

// fromThisHost matches packets from this host's own processes. An earlier rule must have handled those from guests.
func (r ruleSet) fromThisHost() []expr.Any { return r.hostAddress(12, expr.CmpOpEq) }

func (r ruleSet) hostAddress(offset uint32, op expr.CmpOp) []expr.Any {
	if r.noFIB {
		return append(ipv4(expr.CmpOpEq),
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4},
			&expr.Lookup{SourceRegister: 1, SetName: setHost, Invert: op == expr.CmpOpNeq})
	}
	return []expr.Any{
		&expr.Fib{Register: 1, FlagSADDR: offset == 12, FlagDADDR: offset == 16, ResultADDRTYPE: true},
		&expr.Cmp{Op: op, Register: 1, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
	}
}

// lacks reports whether the kernel has no module for an expression of the rule. It leaves nothing behind. The caller holds mu.
func (f *firewall) lacks(exprs ...expr.Any) bool {
	err := f.transact(func(c *nftables.Conn) error {
		t := c.AddTable(&nftables.Table{Name: f.rules.plan.table() + "_probe", Family: nftables.TableFamilyINet})
		chain{name: "probe", rules: [][]expr.Any{exprs}}.add(c, t)
		c.DelTable(t)
		return nil
	})
	return errors.Is(err, unix.ENOENT)
}

// inspect reads what the first table depends on. The caller holds mu.
func (f *firewall) inspect() error {
	if f.rules.connections > 0 && f.lacks(&expr.Connlimit{Count: 1}) {
		return errdefs.Unsupportedf("this kernel cannot limit the connections of sandboxes: run `modprobe nft_connlimit`, or set sandbox-connections to 0")
	}
	f.rules.noFIB = f.rules.noFIB || f.lacks(f.rules.toHost(expr.CmpOpEq)...)
	f.inheritResolvers()
	f.inspected = true
	return nil
}

// hostSpans returns the elements of setHost. They include the node's range and overlay addresses, so that new links change nothing. The
// caller holds mu.
func (f *firewall) hostSpans() ([]span, error) {
	if !f.rules.noFIB {
		return nil, nil
	}
	var routes []netlink.Route
	err := inNamespace(f.host, func() (err error) {
		routes, err = dump(func() ([]netlink.Route, error) {
			local := &netlink.Route{Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL}
			return netlink.RouteListFiltered(unix.AF_INET, local, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_TYPE)
		})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the host's addresses: %w", err)
	}
	own := []netip.Prefix{f.rules.plan.prefix, netip.PrefixFrom(f.rules.overlay.Resolver, 32), netip.PrefixFrom(f.rules.exposure.Own, 32)}
	for i := range routes {
		if p, err := netip.ParsePrefix(routes[i].Dst.String()); err == nil {
			own = append(own, p)
		}
	}
	return spans(slices.DeleteFunc(own, func(p netip.Prefix) bool { return !p.IsValid() })), nil
}

// syncHostAddresses updates setHost. Until then, the chain "input" keeps guests away from a new address.
func (f *firewall) syncHostAddresses() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	now, err := f.hostSpans()
	if err != nil || slices.Equal(now, f.rules.host) {
		return err
	}
	err = f.transact(func(c *nftables.Conn) (err error) {
		c.FlushSet(f.set(setHost))
		for part := range slices.Chunk(spanElements(now), elementsPerMessage) {
			err = errors.Join(err, c.SetAddElements(f.set(setHost), part))
		}
		return err
	})
	if err != nil {
		return f.replace()
	}
	f.rules.host = now
	return nil
}
