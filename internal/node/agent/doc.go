// Package agent runs a node. It executes a server's commands, supervises the node's sandboxes and reports every change.
//
// It owns each sandbox from admission to deletion: its record (through journal), guest (through engine), network, image and timeout. It
// also owns the warm pool, and DialGuest is the only way to connect to a sandbox. The node has the final decision on admission and is the
// source of truth for sandbox state. It must not look up projects, users, template names or other nodes, and it calls a server only to
// register and report.
//
// Each of its components depends only on those before it:
//
//   - registry has the sandboxes and their records (registry.go, clock.go). Its apply makes every transition (transition.go).
//   - Package artifacts tracks which images and checkpoints are needed. artifacts.go and evict.go serve its commands.
//   - guests starts, connects to and stops guests (start.go, guest.go, dial.go, memory.go).
//   - pools creates warm sandboxes and admits all sandboxes (warm.go, admit.go). Package warmpool tracks the warm ones, and package
//     pressure admits disk space and memory (admit_space.go).
//   - saver pauses, resumes, snapshots and rolls back (checkpoint.go, pause.go, resume.go, rollback.go), and saves
//     recovery points (point_save.go). A sandbox whose guest is dead returns to its point (point_return.go).
//   - mover moves sandboxes between nodes (depart.go, receive.go, arrive.go, live_move.go).
//   - creator takes a warm sandbox or starts a new one (create.go). Package builder gets its sandboxes through build.go.
//   - evacuator saves everything before the host shuts down or disappears (evacuate.go), in the order that package saveplan decides.
//   - freezer freezes, thaws and pauses the sandboxes that package shortage selects (freeze.go).
//   - Agent serves the server's commands, recovers after a restart and reports. The loop in run.go executes the timed actions that
//     package reconcile, a pure function, plans.
//
// A sandbox's state determines which copy is authoritative: the guest while it is running or pausing, and the checkpoint while it is
// paused or resuming. After a resume the checkpoint stays as the recovery point, which is used only once the guest is dead.
//
// A failed step needs no undo list. Stop, Release and Forget are idempotent, and clear calls all three. It is the cleanup after every
// failed step, after a crash and on each retry.
//
// An Agent is safe for concurrent use. An operation that changes a sandbox holds its instance's op, a lock that names its holder, supports
// contexts and may be held across I/O. Lock order: instance.op, then the mutex of one component (registry or pools), then instance.mu. Mutexes
// are never held across I/O. Background goroutines belong to the taskGroup, and Run returns when all have exited.
//
// The interfaces for networks and images each cover a resource's whole lifecycle. Splitting them would repeat the same value in Deps and
// in each fake.
package agent
