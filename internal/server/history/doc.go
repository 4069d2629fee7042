// Package history stores events, the records of sandboxes, and project usage.
//
// It owns an SQLite file, its schema and its retention. Old events are pruned, so no decision may depend on the history. All SQL is in this
// package and its API does not expose SQLite, so that the database can be replaced.
//
// A History is safe for concurrent use. Run is the only writer, and Append blocks unless it is running. Query reads concurrently. No lock
// is held across I/O.
package history
