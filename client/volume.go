package client

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"
)

// Volume is storage that outlives the sandboxes that mount it.
type Volume struct {
	ID string `json:"id"`
	// Name is unique within the project.
	Name    string `json:"name"`
	Project string `json:"project,omitempty"`
	// Class is the volume's storage class.
	Class  string `json:"class"`
	NodeID string `json:"node_id,omitempty"`
	// SizeBytes is the volume's size limit. 0 means that only the disk limits it.
	SizeBytes int64 `json:"size_bytes,omitempty"`
	// Snapshot marks a read-only copy of another volume.
	Snapshot bool `json:"snapshot,omitempty"`
	// Shared allows any number of concurrent writers. Otherwise the volume has one writer or any number of readers.
	Shared    bool      `json:"shared"`
	CreatedAt time.Time `json:"created_at"`
	// MountedBy lists the IDs of the running and paused sandboxes that mount it.
	MountedBy []string `json:"mounted_by,omitempty"`
	// CreatedBy is the ID of the key that created it. It is empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
	// CopiedAt is the time of the last backup that survives the node. It is zero before the first, and for classes without backups.
	// CopyError explains why no newer backup exists.
	CopiedAt  time.Time `json:"copied_at,omitzero"`
	CopyError string    `json:"copy_error,omitempty"`
	// MovingTo is the destination node of a move in progress. MovedBytes is its progress.
	MovingTo   string `json:"moving_to,omitempty"`
	MovedBytes int64  `json:"moved_bytes,omitempty"`
	// HostPath is set if the volume is an existing directory of the hosts. ReadOnly and Owner are as in CreateVolumeRequest.
	HostPath string `json:"host_path,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty"`
	Owner    string `json:"owner,omitempty"`
	// Token grants access to its files for as long as the caller's key or session may use volumes. Lists omit it.
	Token string `json:"token,omitempty"`
}

// VolumeMount mounts a volume in a sandbox.
type VolumeMount struct {
	// Volume is a name or an ID.
	Volume string `json:"volume"`
	// Path is the mount point in the sandbox.
	Path     string `json:"path"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// SubPath is the directory of the volume to mount, or empty for all of it. A writable mount creates it.
	SubPath string `json:"sub_path,omitempty"`
}

// CreateVolumeRequest is the body of POST /v1/volumes.
type CreateVolumeRequest struct {
	// Name is 1 to 128 letters, digits, '-' and '_'.
	Name string `json:"name"`
	// Class is the storage class. If it is empty, the default class applies.
	Class string `json:"class,omitempty"`
	// SizeBytes is the size limit, which the node allocates immediately. 0 means that only the disk limits it.
	SizeBytes int64 `json:"size_bytes,omitempty"`
	Shared    bool  `json:"shared,omitempty"`
	// From is a volume to copy. Snapshot creates a read-only copy.
	From     string `json:"from,omitempty"`
	Snapshot bool   `json:"snapshot,omitempty"`
	// HostPath makes an existing directory of the hosts the volume. It requires an administrator of the cluster. The next fields apply only to it.
	HostPath string `json:"host_path,omitempty"`
	// Node is the name or ID of the only node that has the directory. Without it, all nodes that have the directory must have the same files.
	Node     string `json:"node,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// Owner is the UID:GID that the files have in sandboxes. The default is the user of each sandbox.
	Owner string `json:"owner,omitempty"`
}

// UpdateVolumeRequest is the body of PATCH /v1/volumes/{id}.
type UpdateVolumeRequest struct {
	// SizeBytes must exceed the current size.
	SizeBytes int64 `json:"size_bytes"`
}

// MoveVolumeRequest is the body of POST /v1/volumes/{id}/move.
type MoveVolumeRequest struct {
	// Node is the name or ID of the destination node. If it is empty, the scheduler picks one.
	Node string `json:"node,omitempty"`
}

// ListVolumes returns all volumes, sorted by name.
func (c *Client) ListVolumes(ctx context.Context) ([]Volume, error) {
	return get[[]Volume](ctx, c, "/v1/volumes")
}

// GetVolume returns a volume by name or ID.
func (c *Client) GetVolume(ctx context.Context, ref string) (Volume, error) {
	return get[Volume](ctx, c, "/v1/volumes/"+url.PathEscape(ref))
}

// CreateVolume creates a volume.
func (c *Client) CreateVolume(ctx context.Context, req CreateVolumeRequest) (Volume, error) {
	var out Volume
	_, err := c.call(ctx, http.MethodPost, "/v1/volumes", req, &out)
	if err == nil && req.HostPath != "" && out.HostPath == "" { // it has created an empty volume
		return Volume{}, errors.Join(errors.New("the server is too old for host directories: upgrade it"), c.DeleteVolume(ctx, out.ID))
	}
	return out, err
}

// MountVolume mounts a volume in a running sandbox.
func (c *Client) MountVolume(ctx context.Context, sandbox string, m VolumeMount) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPost, "/v1/sandboxes/"+url.PathEscape(sandbox)+"/mounts", m, &out)
	return out, err
}

// UnmountVolume removes the mount at a path from a running sandbox. It fails with a conflict while a process uses the mount.
func (c *Client) UnmountVolume(ctx context.Context, sandbox, mountPath string) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodDelete, "/v1/sandboxes/"+url.PathEscape(sandbox)+"/mounts?path="+url.QueryEscape(mountPath), nil, &out)
	return out, err
}

// ResizeVolume grows a volume that has a size limit. size is in bytes.
func (c *Client) ResizeVolume(ctx context.Context, ref string, size int64) (Volume, error) {
	var out Volume
	_, err := c.call(ctx, http.MethodPatch, "/v1/volumes/"+url.PathEscape(ref), UpdateVolumeRequest{SizeBytes: size}, &out)
	return out, err
}

// RecoverVolume restores the last backup of a volume on another node, after its node is lost.
func (c *Client) RecoverVolume(ctx context.Context, ref string) (Volume, error) {
	var out Volume
	_, err := c.call(ctx, http.MethodPost, "/v1/volumes/"+url.PathEscape(ref)+"/recover", nil, &out)
	return out, err
}

// RotateVolumeToken invalidates all tokens of a volume, and returns the volume with a new one.
func (c *Client) RotateVolumeToken(ctx context.Context, ref string) (Volume, error) {
	var out Volume
	_, err := c.call(ctx, http.MethodPost, "/v1/volumes/"+url.PathEscape(ref)+"/rotate-token", nil, &out)
	return out, err
}

// MoveVolume moves a volume to another node. If node is empty, the scheduler picks one.
func (c *Client) MoveVolume(ctx context.Context, ref, node string) (Volume, error) {
	var out Volume
	_, err := c.call(ctx, http.MethodPost, "/v1/volumes/"+url.PathEscape(ref)+"/move", MoveVolumeRequest{Node: node}, &out)
	return out, err
}

// DeleteVolume deletes a volume and its files. Those of a host directory remain.
func (c *Client) DeleteVolume(ctx context.Context, ref string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/volumes/"+url.PathEscape(ref), nil, nil)
	return err
}
