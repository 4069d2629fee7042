// Package store persists the cluster's records in an embedded etcd: API keys, users, join tokens, members, servers, nodes, templates,
// volumes, networks, VMs and secrets.
//
// It owns the etcd member, the key layout and the record schemas. Each write is one transaction, and an update is conditional on the
// revisions that it read, so concurrent writers never overwrite each other. The store must not contain data that grows with use: events,
// usage and running sandboxes belong elsewhere. etcd's only client is in this process.
//
// A single server calls Open, and its member listens on no socket. Each of several servers calls OpenPeer. The raft leader among them calls
// Peer.Lead, and gets a Store whose writes fail once its term has ended.
//
// Tests call OpenEphemeral, which runs the same code on package memetcd.
//
// A Store is safe for concurrent use. Open starts etcd, and Close waits for its goroutines. Run keeps the in-memory caches up to date. The
// caches' mutexes guard only map operations and are never nested. Presence uses etcd leases.
package store
