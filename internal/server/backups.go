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
	// Record records that the caller has stored a backup.
	Record(ctx context.Context, location string)
	Status() BackupStatus
}

// BackupOptions selects the optional parts of a backup.
type BackupOptions struct {
	// Images includes the files of VM disk images.
	Images bool
	// All includes those, and the data of the server's own node.
	All bool
}

// BackupStatus describes the last backup. At is zero if there has been none.
type BackupStatus struct {
	At       time.Time `json:"at"`
	Location string    `json:"location"`
	// Error is why the last scheduled backup failed, or empty if it succeeded.
	Error string `json:"-"`
}
