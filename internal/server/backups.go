package server

import (
	"context"
	"io"
	"time"
)

// Backups writes backups of the server.
type Backups interface {
	// Write writes an encrypted backup to w. Errors: ErrInvalid for a short passphrase.
	Write(ctx context.Context, w io.Writer, passphrase string, opt BackupOptions) error
	// Record records that the caller has stored a backup. node is nil unless that has the node's data.
	Record(ctx context.Context, location string, node *NodeBackup)
	Status() BackupStatus
}

// BackupOptions selects the optional parts of a backup.
type BackupOptions struct {
	// Images includes the files of VM disk images.
	Images bool
	// All includes those, and the data of the server's own node.
	All bool
	// Omitted, if set, receives NodeBackup.Omitted.
	Omitted func([]string)
}

// BackupStatus describes the last backup. At is zero if there has been none.
type BackupStatus struct {
	At       time.Time `json:"at"`
	Location string    `json:"location"`
	// Error is why the last scheduled backup failed, or empty if it succeeded.
	Error string `json:"-"`
	// Node is nil if the host cannot be backed up whole. It is never modified.
	Node *NodeBackup `json:"node,omitempty"`
}

// NodeBackup describes the last backup with the node's data. CreatedAt is zero if there has been none.
type NodeBackup struct {
	CreatedAt time.Time `json:"created_at,omitzero"`
	// Omitted describes each volume that could not be copied.
	Omitted []string `json:"omitted,omitempty"`
}
