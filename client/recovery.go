package client

import (
	"context"
	"net/http"
	"net/url"
)

// CheckpointEveryKey is the metadata key with the interval between a sandbox's recovery points, such as "5m" or "off".
const CheckpointEveryKey = "cloister.dev/checkpoint-every"

// RecoverSandboxRequest is the body of POST /v1/sandboxes/{id}/recover.
type RecoverSandboxRequest struct {
	// TimeoutSeconds counts from now. 0 means the sandbox's original timeout, and -1 means no timeout.
	TimeoutSeconds int64 `json:"timeout_seconds,omitempty"`
	// HostIsOff is an operator's statement that the host of a sandbox with the cause "node_removed" is powered off.
	HostIsOff bool `json:"host_is_off,omitempty"`
}

// RecoverSandbox returns a lost or failed sandbox to its recovery point, and resumes it.
func (c *Client) RecoverSandbox(ctx context.Context, id string, req RecoverSandboxRequest) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPost, "/v1/sandboxes/"+url.PathEscape(id)+"/recover", req, &out)
	return out, err
}

// EvacuateNodeRequest is the body of POST /v1/nodes/{id}/evacuate.
type EvacuateNodeRequest struct {
	// DeadlineSeconds limits the evacuation. 0 means 90.
	DeadlineSeconds int64 `json:"deadline_seconds,omitempty"`
}

// Evacuation is the result of a node's evacuation. It is complete if nothing remains.
type Evacuation struct {
	NodeID   string `json:"node_id"`
	NodeName string `json:"node_name"`
	// Sandboxes are the IDs of the sandboxes that another node or the bucket has now, and VMs those of the VMs that were shut down.
	Sandboxes []string `json:"sandboxes"`
	VMs       []string `json:"vms"`
	// Remaining would be lost with the node's disk.
	Remaining []Remaining `json:"remaining"`
}

// Remaining is something that only an evacuated node has.
type Remaining struct {
	// Kind is "sandbox", "snapshot", "vm" or "volume". ID is the name of a VM or a volume.
	Kind   string `json:"kind"`
	ID     string `json:"id"`
	Reason string `json:"reason"`
}

// EvacuateNode pauses a node's sandboxes, shuts down its VMs, and waits until other nodes or the bucket have the sandboxes.
func (c *Client) EvacuateNode(ctx context.Context, node string, req EvacuateNodeRequest) (Evacuation, error) {
	var out Evacuation
	_, err := c.call(ctx, http.MethodPost, "/v1/nodes/"+url.PathEscape(node)+"/evacuate", req, &out)
	return out, err
}
