package types

// A container has the user and group IDs below ContainerIDs, and up to MaxLargeIDs higher ones that own files of its image.
const (
	ContainerIDs = 1 << 17
	MaxLargeIDs  = 128
)
