// Package failover makes several servers look like one. It runs the control plane on the raft leader, and sends clients and members there
// from every other server.
//
// A server that becomes etcd's raft leader begins a term in the store and builds a control plane for that term alone. It confirms the term
// with a quorum four times per second, and serves requests only while the last confirmation is recent. Safety does not depend on that
// timing: the store fences the writes of a deposed leader, and members fence its commands (package rpc/leader).
//
// A standby forwards API requests to the leader, and splices the connections of members to it. Both wait while there is no leader. No
// server forwards or serves a write that its client has abandoned.
//
// Elector.mu guards the current leader and term, and is never held during I/O.
package failover
