package types

// CheckpointFormat is the newest format of memory checkpoints. From format 2 on, they share files. Releases before 0.3 read only format 1.
const CheckpointFormat = 2
