package preflight

import (
	"context"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/vishvananda/netlink"
)

// Problems returns what currently stops the packets of a running node's sandboxes. It only reads, so a node can call it periodically.
func Problems(ctx context.Context, guests netip.Prefix, node string) []Finding {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	out := slices.DeleteFunc(checkForwarding(ctx, Settings{NodeRuns: true}), func(f Finding) bool { return f.Level == LevelOK })
	link := defaultLink()
	if link == "" {
		return out
	}
	walls, _ := gatherFirewalls() // Run reports the error
	if legacy := gatherLegacy(ctx); legacy != nil {
		walls = append(walls, legacy)
	}
	exemptFromDocker(walls, &Settings{Range: guests, Node: node, NodeRuns: true})
	return append(out, evalOutbound(walls, guests, link, gatherBootRules())...)
}

// KernelWatch finds the kernel settings that keep sandboxes from starting. The zero value is ready, and is safe for concurrent use.
type KernelWatch struct {
	// passed is a string with the sysctl values at which the probes last succeeded.
	passed atomic.Value
}

// Problems returns the failed checks. Their probes start processes, so after a success they run again only if a sysctl has changed.
func (k *KernelWatch) Problems(ctx context.Context) []Finding {
	files, _ := filepath.Glob("/proc/sys/user/max_*_namespaces") // the pattern is valid
	var values strings.Builder
	for _, name := range append(files, "/proc/sys/kernel/yama/ptrace_scope", "/proc/sys/vm/memfd_noexec") {
		values.Write(readFile(name))
	}
	if k.passed.Load() == values.String() {
		return nil
	}
	ctx = context.WithoutCancel(ctx) // a canceled probe would count as a problem
	all := slices.Concat(checkNamespaces(ctx, Settings{}), checkEngine(ctx, Settings{}))
	failed := slices.DeleteFunc(all, func(f Finding) bool { return f.Level != LevelFail })
	if len(failed) == 0 {
		k.passed.Store(values.String())
	}
	return failed
}

// defaultLink returns the interface that leads to the internet, or "" on an offline host.
func defaultLink() string {
	routes, err := netlink.RouteGet(net.IPv4(192, 0, 2, 1)) // reserved for documentation, so it has no route of its own
	if err != nil || len(routes) == 0 {
		return ""
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return ""
	}
	return link.Attrs().Name
}

// evalOutbound reports the firewalls that certainly drop the sandboxes' connections through a link. Unlike evalFirewalls, it assumes that a
// rule which it cannot evaluate accepts them.
func evalOutbound(walls []*firewall, guests netip.Prefix, link string, boot bootRules) []Finding {
	f := guestFlows(guests)[0]
	request, reply := f.packets[0].with(fieldOut, linkName(link)), f.packets[1].with(fieldIn, linkName(link))
	var out []Finding
	for _, w := range walls {
		for _, c := range w.base {
			if c.hook == f.hook && (w.drops(c, request, true) || w.drops(c, reply, true)) {
				out = append(out, fail("firewall", w.describe()+" drops forwarded packets: sandboxes cannot reach the internet", w.remedy(c, f, boot)))
			}
		}
	}
	return out
}
