// Package checkpoint stores a node's checkpoints. A checkpoint is the state of a sandbox at one moment, as saved by an engine.
//
// It owns one directory. Each checkpoint is a subdirectory, named by its ID, with a manifest and the engine's files in "state". These files
// are immutable, so a copy of a checkpoint is a set of hard links. A checkpoint is added, fully synced, and removed by an atomic rename.
// Names that start with a dot are being created or deleted. The package must not interpret the engine's files or decide how long a
// checkpoint is retained.
//
// A checkpoint is transferred as a Head followed by the frames of each file, which extent.go describes. An Import writes them to disk and
// resumes an interrupted transfer. It copies the parts of a large file that a related checkpoint has; see chunk.go.
//
// Each file gets a checksum in the background, which every copy and a periodic scrub verify; see checksum.go.
//
// A Store is safe for concurrent use. Its mutex is never held across I/O. IDs with an operation in flight are in busy. Lock order:
// entry.dirLock, then Store.mu.
package checkpoint
