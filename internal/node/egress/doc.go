// Package egress runs a node's egress filter, and keeps it and the firewall in step with the outbound rules of the node's sandboxes.
//
// The firewall (package guestnet) decides by address. It redirects what a name could allow to the filter (package filter), which runs in the
// process cloister-egress. That process starts with the first sandbox that has rules, has no privileges, and outlives the daemon. Both
// processes have the filter's sockets, so new connections wait while the filter restarts. If both are gone, the kernel refuses them.
//
// A second process, cloister-interlock, holds the firewall's interlock while no daemon runs.
//
// The package owns both processes and its directory. It stores no rules: after a restart, the node's journal supplies them through Adopt.
//
// A Node is safe for concurrent use. Lock order: supervisor.opMu, which is held across calls to the process, then supervisor.mu. Sandboxes
// without rules take only the latter.
package egress
