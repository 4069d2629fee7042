package types

// VMCopy describes the target of a clone or a move.
type VMCopy struct {
	VM VM `json:"vm"`
	// Moving prevents the VM from starting until the move is committed, because the move may still be rolled back. A moved VM retains its
	// guest identity.
	Moving bool `json:"moving,omitempty"`
	// Charged means that a move must not use the target's reserved-disk. That of a drain may, and a clone never does.
	Charged bool `json:"charged,omitempty"`
	// SSHKeys are authorized in a clone in addition to the original's keys.
	SSHKeys []string `json:"ssh_keys,omitempty"`
	// Reservation is the ID of the server's reservation for the disk, or 0.
	Reservation uint64 `json:"reservation,omitempty"`
}
