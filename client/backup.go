package client

import (
	"context"
	"io"
	"net/http"
	"time"
)

// BackupStatus describes the last backup of the server.
type BackupStatus struct {
	// CreatedAt is zero if there has been no backup.
	CreatedAt time.Time `json:"created_at,omitzero"`
	Location  string    `json:"location,omitempty"`
	// Error is why the last scheduled backup failed.
	Error string `json:"error,omitempty"`
	// Node is set on a host that can be backed up whole, by servers from 0.5 on.
	Node *NodeBackup `json:"node,omitempty"`
}

// NodeBackup describes the last backup that has the data of the server's own node.
type NodeBackup struct {
	// CreatedAt is zero if there has been none.
	CreatedAt time.Time `json:"created_at,omitzero"`
	// Omitted describes each volume that could not be copied.
	Omitted []string `json:"omitted,omitempty"`
}

// OpenBackupRequest describes a backup to create.
type OpenBackupRequest struct {
	// Passphrase encrypts the backup. It has at least 12 characters.
	Passphrase string `json:"passphrase"`
	// Images includes the files of VM disk images.
	Images bool `json:"images,omitempty"`
	// All includes those, and the templates, snapshots, paused sandboxes, volumes and VM disks on the server's own node.
	All bool `json:"all,omitempty"`
}

// OpenBackup creates a backup of the server and returns its content. The caller closes it. A read fails if the stream is interrupted.
// It requires a client from [NewLocal].
func (c *Client) OpenBackup(ctx context.Context, req OpenBackupRequest) (io.ReadCloser, error) {
	return c.stream(ctx, http.MethodPost, "/v1/backups", req)
}

// RecordBackupRequest says where a backup was stored.
type RecordBackupRequest struct {
	Location string `json:"location"`
	// Node is set if the backup has the node's data.
	Node *NodeBackup `json:"node,omitempty"`
}

// RecordBackup records that a backup from [Client.OpenBackup] was stored, for the status and the metrics. It requires a client from
// [NewLocal].
func (c *Client) RecordBackup(ctx context.Context, req RecordBackupRequest) error {
	_, err := c.call(ctx, http.MethodPut, "/v1/backups/last", req, nil)
	return err
}

// Restore describes how a restored server differs from its nodes.
type Restore struct {
	// Pending is true from a restore until [Client.FinishRestore]. Meanwhile the server deletes nothing that it has no record of.
	Pending bool `json:"pending"`
	// BackupCreatedAt is zero if the time of the backup is unknown.
	BackupCreatedAt time.Time           `json:"backup_created_at,omitzero"`
	Differences     []RestoreDifference `json:"differences"`
}

// RestoreDifference is an object that the server's records and the nodes disagree about.
type RestoreDifference struct {
	// Kind is node, sandbox, snapshot, replica, image, bucket, volume, missing_volume, missing_template, missing_image, vm, project, network,
	// workshop, seat, injection, secret, ceiling, services or retention.
	Kind string `json:"kind"`
	ID   string `json:"id"`
	// Node is the name of the node that has the object, if one does.
	Node string `json:"node,omitempty"`
	// AtRisk means that finishing the restore can delete data of the object.
	AtRisk bool `json:"at_risk"`
	// Advice says what the difference is, and how to resolve it.
	Advice string `json:"advice"`
}

// GetRestore compares the server's records with its nodes.
func (c *Client) GetRestore(ctx context.Context) (Restore, error) {
	return get[Restore](ctx, c, "/v1/restore")
}

// AdoptRequest names an object that only a node has.
type AdoptRequest struct {
	// ID is the ID of a [RestoreDifference] of the kind volume, snapshot or replica.
	ID string `json:"id"`
	// Name and Project default to what the node has stored. A snapshot needs a name, and a replica takes neither.
	Name    string `json:"name,omitempty"`
	Project string `json:"project,omitempty"`
}

// Adopt creates the record of a volume or snapshot that is newer than the restored backup, or recovers the sandbox of such a replica.
func (c *Client) Adopt(ctx context.Context, req AdoptRequest) error {
	_, err := c.call(ctx, http.MethodPost, "/v1/restore/adopt", req, nil)
	return err
}

// FinishRestoreRequest confirms the end of a restore.
type FinishRestoreRequest struct {
	// Force finishes although a difference is at risk.
	Force bool `json:"force,omitempty"`
}

// FinishRestore lets a restored server delete orphaned data and recover sandboxes again.
func (c *Client) FinishRestore(ctx context.Context, req FinishRestoreRequest) error {
	_, err := c.call(ctx, http.MethodPost, "/v1/restore/finish", req, nil)
	return err
}
