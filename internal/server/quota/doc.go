// Package quota tracks the usage of each project and user, and decides whether another sandbox may run. It also meters usage over time.
//
// Every operation that starts a sandbox takes a reservation before it calls a node, and ends it once the response is indexed. The index
// notifies the tracker of every change. One mutex guards all counts, and is never held during I/O or while another is acquired. The counts
// stay correct in these cases:
//
//   - Concurrent requests: a reservation counts as soon as it is taken, so only one request gets the last slot.
//   - A node's report overtakes its response: the sandbox and its reservation both count briefly. A request that only this would reject
//     waits for the response.
//   - A response is lost, and the sandbox may exist: the reservation counts for another 30 seconds, in which the node reports the
//     sandbox or goes down. A retry with the same idempotency key reuses the reservation.
//   - A resume races with a report of the pause or of the new run: reservations for existing sandboxes have their IDs, so each sandbox
//     counts once.
//   - A sandbox moves: it counts as it did before the move.
//   - A sandbox is interrupted: it counts as running, so its resume needs no further quota.
//   - A node is lost: its sandboxes do not count, so that they can be replaced. They count again if the node returns, even beyond
//     the quota. New sandboxes are then rejected until usage drops.
//   - The server restarts: it knows no sandboxes until the nodes report. Callers wait for that before they take a reservation.
//   - A quota is lowered below the usage: running sandboxes continue, and new ones are rejected.
//
// Sandboxes that a node creates without the server count as soon as it reports them. Warm sandboxes and build sandboxes are not indexed and
// do not count. A build reserves its disk with HoldDisk.
package quota
