// Package guestnet provides each sandbox's network: a network namespace, a veth link to the host, an address from the node's range, and
// firewall rules that enforce its policy.
//
// It owns the links named "clo" + node + index, the nftables tables "inet cloister_<node>" and "inet cloister-interlock-<node>-*", one
// unreachable route for the node's range, and a local route for the egress filter. Its only other changes are a udev rule, and to
// enable net.ipv4.ip_forward, which it never disables. It must not depend on engines, records or the API. Callers persist Attachments and pass
// them to Adopt after a restart.
//
// Namespaces are neither named nor mounted. A file descriptor of this process keeps a namespace alive until its guest runs, and the guest's
// processes keep it alive afterwards. The kernel deletes an unreferenced namespace with its links. A crash can therefore leak only table
// elements, which Sweep removes.
//
// At startup, call New, Adopt for each running sandbox, Sweep, and then Run concurrently with everything else. A Manager is safe for
// concurrent use. Lock order: firewall.mu is taken with no other lock held. firewall.batchMu and Manager.mu are taken last, and are never
// held across a system call.
package guestnet
