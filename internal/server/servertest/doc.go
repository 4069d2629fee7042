// Package servertest runs a real server.Server over the real store, in memory, and fake nodes that run nothing.
//
// It is only for the tests of the server, its API and its clients. The fakes are safe for concurrent use.
package servertest
