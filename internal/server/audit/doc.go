// Package audit writes a tamper-evident log of API requests that changed something or were denied. Each request is one line, which contains
// the hash of the previous line.
//
// The package owns the log files and their head in the store: the number and hash of the last line, and the start of each file. Changing,
// removing or inserting a line breaks the chain or contradicts the head, and Verify reports where. An attacker who can write both the files
// and the store can forge a new chain.
//
// With several servers, the leader chains the queued records, and every server appends the resulting lines to its own files. A standby may
// have a copy of records that are not chained yet. It hands them to the next leader, which skips those that the chain has.
//
// Add only queues a record and never waits for the disk. Run must be running to write the queue. A Log is safe for concurrent use.
package audit
