// Package routetable maintains a proxy's copy of the servers' routing table.
//
// It watches a server, resumes by version after reconnecting, queries the server for what the table lacks (Sync, Lookup, Wake, Sign), and
// reports sandbox activity. It makes no decisions and carries no traffic.
//
// A Table is safe for concurrent use. Run owns the background goroutines. Table.mu guards all mutable state and is never held during I/O.
// The proxy's Changed and NodeDown methods are called without it, from one goroutine at a time.
package routetable
