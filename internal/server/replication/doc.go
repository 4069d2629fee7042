// Package replication copies to every server what the leader keeps outside the store's records.
//
// Events, usage and audit lines go through a log in the store. The leader's Writer numbers them and commits them as entries. The Follower of
// every server, including the leader, applies the entries to its own history and audit files. A server that is too far behind copies the
// leader's files instead.
//
// Disk images are too large for the store, so each server's Images fetches them by digest. The sandbox index is not stored at all, and
// a Feed streams it to the standbys, which do not acknowledge it.
//
// All types are safe for concurrent use. No mutex is held during I/O.
package replication
