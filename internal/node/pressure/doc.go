// Package pressure owns a node's disk space and memory. It measures them, admits operations, and finds the cause of a shortage.
//
// Each resource has a floor, and the amount below the floor is the reserve. Disk is the only code that measures the node's disk, grows its
// storage image or admits a write. Memory admits the restores of guests.
//
// Both have a Ledger, which charges the loss of free space to projects. An operation takes space through a Claim, and the pure function
// decide admits or rejects it. The project that has used up the space stops at the floor. The others continue in the reserve.
//
// Guests take space without a claim. A Tracker charges each loss below the floor to the guests that grew in the meantime, and package
// shortage stops those that it returns.
//
// All types but Tracker are safe for concurrent use. A Ledger's lock guards its balances and its claims, and is not held across I/O.
package pressure
