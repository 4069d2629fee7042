package client

import (
	"context"
	"net/http"
)

// SetVMPasswordRequest is the optional body of POST /v1/vms/{id}/password.
type SetVMPasswordRequest struct {
	// Password is the new password. If it is empty, the server generates one.
	Password string `json:"password,omitempty"`
}

// VMLogin is an account in a VM.
type VMLogin struct {
	User     string `json:"user"`
	Password string `json:"password"`
}

// SetVMPassword changes the password of the user that was created at the first boot. It needs the guest agent.
func (c *Client) SetVMPassword(ctx context.Context, ref string, req SetVMPasswordRequest) (VMLogin, error) {
	var out VMLogin
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/password", req, &out)
	return out, err
}

// GetVMMetrics returns a running VM's resource use in the last hour, oldest first, as its guest agent reported it.
func (c *Client) GetVMMetrics(ctx context.Context, ref string) ([]Metric, error) {
	return get[[]Metric](ctx, c, vmPath(ref)+"/metrics")
}
