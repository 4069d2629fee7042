package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/coder/websocket"
)

// VM is a virtual machine with its own disk and operating system.
type VM struct {
	ID string `json:"id"`
	// Name is unique within the project.
	Name    string `json:"name"`
	Project string `json:"project,omitempty"`
	// State is "creating", "running", "paused", "suspended" (the guest sleeps), "stopping", "stopped", "crashed", or "unknown" while its
	// node is unreachable.
	State string `json:"state"`
	// Reason explains the state.
	Reason string `json:"reason,omitempty"`
	// Cause is "low_disk" or "shutdown" if the VM's node has paused or stopped it for that. Later versions may add values.
	Cause string `json:"cause,omitempty"`
	// Interrupted means that the node will start the stopped VM again without a request.
	Interrupted bool `json:"interrupted,omitempty"`
	// Since is the time of the last state change.
	Since *time.Time `json:"since,omitempty"`
	// NodeID is the node that stores the VM's disk.
	NodeID string `json:"node_id,omitempty"`
	// Accel is "kvm", or "tcg" for the much slower emulation.
	Accel string `json:"accel,omitempty"`
	// Addresses are the running guest's IP addresses, from its agent. Without an agent, it is the first address seen in ARP.
	Addresses []string `json:"addresses,omitempty"`
	// User is the account that was created in the guest at the first boot.
	User string `json:"user,omitempty"`
	// Image is the disk image from which the VM was created.
	Image       string `json:"image"`
	CPUs        int    `json:"cpus"`
	MemoryBytes int64  `json:"memory_bytes"`
	DiskBytes   int64  `json:"disk_bytes"`
	// AutoStart starts the VM when its node boots.
	AutoStart bool `json:"auto_start"`
	// ClosedPorts requires the traffic token for requests to the VM's ports through a proxy.
	ClosedPorts bool `json:"closed_ports,omitempty"`
	// TrafficToken is the value of the header E2b-Traffic-Access-Token. Lists omit it.
	TrafficToken string `json:"traffic_token,omitempty"`
	// Snapshots are sorted oldest first.
	Snapshots []VMSnapshot `json:"snapshots,omitempty"`
	CreatedAt time.Time    `json:"created_at"`
	// CreatedBy is the ID of the key that created it. It is empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
	// Egress are its outbound rules.
	Egress *EgressLists `json:"egress,omitempty"`
	// Readiness is set while State is "running": "booting", "ready" once the guest agent responds, or "no_agent" if it has not responded in
	// time. Nodes of version 0.2 do not report it.
	Readiness string `json:"readiness,omitempty"`
	// Firmware, Devices, TPM and ISOs are described at [CreateVMRequest].
	Firmware string   `json:"firmware,omitempty"`
	Devices  string   `json:"devices,omitempty"`
	TPM      bool     `json:"tpm,omitempty"`
	ISOs     []string `json:"isos,omitempty"`
	// Protected blocks deletion and rollback.
	Protected bool `json:"protected,omitempty"`
	// Owner is the user who created it.
	Owner string `json:"owner,omitempty"`
	// Network is its private network, and NetworkAddress its address there.
	Network        string `json:"network,omitempty"`
	NetworkAddress string `json:"network_address,omitempty"`
	// Keyboard is the keyboard layout of its image, such as "us", if known.
	Keyboard string `json:"keyboard,omitempty"`
}

// VMSnapshot is a snapshot of a VM's disk.
type VMSnapshot struct {
	Name      string    `json:"name"`
	CreatedAt time.Time `json:"created_at"`
}

// CreateVMSnapshotRequest is the body of POST /v1/vms/{id}/snapshots.
type CreateVMSnapshotRequest struct {
	// Name is 1 to 63 characters of a-z, 0-9, '.', '_' and '-'. It starts with a letter.
	Name string `json:"name"`
}

// CreateVMRequest is the body of POST /v1/vms.
type CreateVMRequest struct {
	// Name is a host name: 1 to 63 characters of a-z, 0-9 and '-'.
	Name string `json:"name"`
	// Image is the disk's initial content. It may be empty if ISOs is set, for a blank disk.
	Image string `json:"image,omitempty"`
	// CPUs defaults to 2, and MemoryBytes to 2 GiB. DiskBytes defaults to 10 GiB, or more if the image needs it.
	CPUs        int   `json:"cpus,omitempty"`
	MemoryBytes int64 `json:"memory_bytes,omitempty"`
	DiskBytes   int64 `json:"disk_bytes,omitempty"`
	// Node is the name or ID of the VM's node. If it is empty, the scheduler picks one.
	Node      string `json:"node,omitempty"`
	AutoStart bool   `json:"auto_start,omitempty"`
	// Placement overrides the scheduler's strategy: "spread" (the least loaded node), "binpack", "round_robin" or "sticky". "sticky" groups
	// VMs by the metadata key cloister.dev/sticky-key, or else by project.
	Placement string `json:"placement,omitempty"`
	// Off creates the VM without starting it.
	Off bool `json:"off,omitempty"`
	// ClosedPorts requires the traffic token for requests to the VM's ports. Otherwise the VM's ID is enough, as for sandboxes.
	ClosedPorts bool `json:"closed_ports,omitempty"`
	// User is the account that cloud-init creates at the first boot. The default is "user".
	User string `json:"user,omitempty"`
	// SSHKeys are public keys in OpenSSH format.
	SSHKeys []string `json:"ssh_keys,omitempty"`
	// NoPassword allows only SSH keys. Otherwise the server generates a password for the console.
	NoPassword bool `json:"no_password,omitempty"`
	// UserData is cloud-init user data. It takes precedence over the fields above.
	UserData string `json:"user_data,omitempty"`
	// Metadata accepts the keys cloister.dev/node-selector, node-affinity, tolerations and sticky-key, as for a sandbox.
	Metadata map[string]string `json:"metadata,omitempty"`
	// Egress are the outbound rules. The default is those of a saved image, or else internet access, which empty lists also select.
	Egress *EgressLists `json:"egress,omitempty"`
	// ISOs names up to two images for the CD drives. The VM boots from the first while its disk is not bootable.
	ISOs []string `json:"isos,omitempty"`
	// Firmware is "bios", "uefi" or "uefi-secure". The default is the image's, or "bios".
	Firmware string `json:"firmware,omitempty"`
	// Devices is "virtio", or "compatible" for devices that Windows has drivers for. The default is the image's, or "virtio".
	Devices string `json:"devices,omitempty"`
	// TPM adds a TPM 2.0.
	TPM bool `json:"tpm,omitempty"`
}

// CreatedVM is a new VM. The server returns the password only once.
type CreatedVM struct {
	VM
	Password string `json:"password,omitempty"`
}

// UpdateVMRequest is the body of PATCH /v1/vms/{id}. Omitted fields are unchanged.
type UpdateVMRequest struct {
	Name      *string `json:"name,omitempty"`
	AutoStart *bool   `json:"auto_start,omitempty"`
	// ClosedPorts requires the traffic token for requests to the VM's ports.
	ClosedPorts *bool `json:"closed_ports,omitempty"`
	// CPUs, MemoryBytes and DiskBytes can change only while the VM is stopped. The disk can only grow.
	CPUs        *int   `json:"cpus,omitempty"`
	MemoryBytes *int64 `json:"memory_bytes,omitempty"`
	DiskBytes   *int64 `json:"disk_bytes,omitempty"`
	// Protected blocks deletion and rollback.
	Protected *bool `json:"protected,omitempty"`
	// ISOs replaces the images in the CD drives of a stopped VM. An empty list ejects them.
	ISOs *[]string `json:"isos,omitempty"`
}

// DuplicateVMRequest is the body of POST /v1/vms/{id}/duplicate.
type DuplicateVMRequest struct {
	Name string `json:"name"`
	// Node, Placement, Off and Metadata are described at [CreateVMRequest].
	Node      string            `json:"node,omitempty"`
	Placement string            `json:"placement,omitempty"`
	Off       bool              `json:"off,omitempty"`
	Metadata  map[string]string `json:"metadata,omitempty"`
}

// MoveVMRequest is the body of POST /v1/vms/{id}/move.
type MoveVMRequest struct {
	// Node is the name or ID of the destination node.
	Node string `json:"node"`
}

// VMActionRequest is the optional body of POST /v1/vms/{id}/actions/{action}.
type VMActionRequest struct {
	// GraceSeconds is the time that the guest gets to shut down before a forced stop. The default is 60, and 0 stops it immediately.
	GraceSeconds *int64 `json:"grace_seconds,omitempty"`
}

// CreateVMTicketRequest is the body of POST /v1/vms/{id}/tickets.
type CreateVMTicketRequest struct {
	// For is "console" or "screen".
	For string `json:"for"`
}

// VMTicket opens a VM's console or screen once, within a minute, without a key.
type VMTicket struct {
	Ticket string `json:"ticket"`
	// Path is the route to open, with the ticket in its query.
	Path      string    `json:"path"`
	ExpiresAt time.Time `json:"expires_at"`
}

// VMCredential grants access to the console and SSH of one VM, and to nothing else.
type VMCredential struct {
	Name      string    `json:"name"`
	CreatedAt time.Time `json:"created_at"`
	// ExpiresAt is when the credential expires. Its open connections are closed then.
	ExpiresAt time.Time `json:"expires_at"`
	// CreatedBy is the ID of the key that created it. It is empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
}

// CreateVMCredentialRequest is the body of POST /v1/vms/{id}/credentials.
type CreateVMCredentialRequest struct {
	// Name identifies the holder: 1 to 63 characters without a slash.
	Name string `json:"name"`
	// TTLSeconds is the credential's lifetime. The default is one day.
	TTLSeconds int64 `json:"ttl_seconds,omitempty"`
}

// CreatedVMCredential is a new credential. The server returns its secret only once.
type CreatedVMCredential struct {
	VMCredential
	// Secret works as an API key, or as the user name for SSH.
	Secret string `json:"secret"`
	// SSHAddress is the HOST:PORT of the SSH gateway. It is empty if the gateway is disabled.
	SSHAddress string `json:"ssh_address,omitempty"`
	// Link opens the VM's console in a browser. It contains the secret.
	Link string `json:"link,omitempty"`
}

// RecoverVMRequest is the optional body of POST /v1/orphans/vms/{id}/recover.
type RecoverVMRequest struct {
	// Name is the VM's new name. If it is empty, the VM keeps its name.
	Name string `json:"name,omitempty"`
}

// ListVMs returns all ListVMs, sorted by name.
func (c *Client) ListVMs(ctx context.Context) ([]VM, error) { return get[[]VM](ctx, c, "/v1/vms") }

// GetVM returns a GetVM by name or ID.
func (c *Client) GetVM(ctx context.Context, ref string) (VM, error) {
	return get[VM](ctx, c, vmPath(ref))
}

func vmPath(ref string) string { return "/v1/vms/" + url.PathEscape(ref) }

// CreateVM creates and starts a VM.
func (c *Client) CreateVM(ctx context.Context, req CreateVMRequest) (CreatedVM, error) {
	var out CreatedVM
	err := c.callRestricting(ctx, http.MethodPost, "/v1/vms", req, &out)
	return out, err
}

// RotateVMToken invalidates all traffic tokens of a VM, and returns the VM with a new one if its ports are closed.
func (c *Client) RotateVMToken(ctx context.Context, ref string) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/rotate-token", nil, &out)
	return out, err
}

// UpdateVM changes a VM's name, size or options.
func (c *Client) UpdateVM(ctx context.Context, ref string, req UpdateVMRequest) (VM, error) {
	var out VM
	err := c.callRestricting(ctx, http.MethodPatch, vmPath(ref), req, &out)
	return out, err
}

// CommandVM performs an action on a VM: "start", "stop", "restart", "reset", "pause" or "resume". A slow action continues after it returns.
func (c *Client) CommandVM(ctx context.Context, ref, action string, req VMActionRequest) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/actions/"+url.PathEscape(action), req, &out)
	return out, err
}

// DuplicateVM creates a copy of a stopped VM and its disk.
func (c *Client) DuplicateVM(ctx context.Context, ref string, req DuplicateVMRequest) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/duplicate", req, &out)
	return out, err
}

// MoveVM moves a VM and its disk to another node. A running VM continues to run there.
func (c *Client) MoveVM(ctx context.Context, ref, node string) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/move", MoveVMRequest{Node: node}, &out)
	return out, err
}

// SnapshotVM creates a snapshot of a VM's disk. The VM may be running.
func (c *Client) SnapshotVM(ctx context.Context, ref, name string) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/snapshots", CreateVMSnapshotRequest{Name: name}, &out)
	return out, err
}

// RollbackVM restores a snapshot of a stopped VM. The disk's current content is lost.
func (c *Client) RollbackVM(ctx context.Context, ref, name string) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/snapshots/"+url.PathEscape(name)+"/rollback", nil, &out)
	return out, err
}

// DeleteVMSnapshot deletes a snapshot of a VM.
func (c *Client) DeleteVMSnapshot(ctx context.Context, ref, name string) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodDelete, vmPath(ref)+"/snapshots/"+url.PathEscape(name), nil, &out)
	return out, err
}

// DeleteVM deletes a VM and its disk.
func (c *Client) DeleteVM(ctx context.Context, ref string) error {
	_, err := c.call(ctx, http.MethodDelete, vmPath(ref), nil, nil)
	return err
}

// ListOrphanVMs returns the VMs that exist on nodes but have no record on the server.
func (c *Client) ListOrphanVMs(ctx context.Context) ([]VM, error) {
	return get[[]VM](ctx, c, "/v1/orphans/vms")
}

// RecoverVM recreates the record of an orphaned VM.
func (c *Client) RecoverVM(ctx context.Context, id string, req RecoverVMRequest) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodPost, "/v1/orphans/vms/"+url.PathEscape(id)+"/recover", req, &out)
	return out, err
}

// DeleteOrphanVM deletes an orphaned VM and its disk.
func (c *Client) DeleteOrphanVM(ctx context.Context, id string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/orphans/vms/"+url.PathEscape(id), nil, nil)
	return err
}

// OpenVMConsole opens the serial console of a running VM. Recent output comes first. The stream closes when the VM stops or ctx is canceled.
func (c *Client) OpenVMConsole(ctx context.Context, ref string) (io.ReadWriteCloser, error) {
	return c.join(ctx, vmPath(ref)+"/console")
}

// OpenVMScreen opens the screen, keyboard and mouse of a running VM. The stream carries RFB, the VNC protocol.
func (c *Client) OpenVMScreen(ctx context.Context, ref string) (io.ReadWriteCloser, error) {
	return c.join(ctx, vmPath(ref)+"/screen")
}

// CreateVMTicket creates a ticket for a VM's console or screen.
func (c *Client) CreateVMTicket(ctx context.Context, ref string, req CreateVMTicketRequest) (VMTicket, error) {
	var out VMTicket
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/tickets", req, &out)
	return out, err
}

// ListVMCredentials returns a VM's credentials, oldest first.
func (c *Client) ListVMCredentials(ctx context.Context, ref string) ([]VMCredential, error) {
	return get[[]VMCredential](ctx, c, vmPath(ref)+"/credentials")
}

// CreateVMCredential creates a credential for a VM's console and SSH.
func (c *Client) CreateVMCredential(ctx context.Context, ref string, req CreateVMCredentialRequest) (CreatedVMCredential, error) {
	var out CreatedVMCredential
	_, err := c.call(ctx, http.MethodPost, vmPath(ref)+"/credentials", req, &out)
	return out, err
}

// RevokeVMCredential revokes a credential. Its open connections are closed within seconds.
func (c *Client) RevokeVMCredential(ctx context.Context, ref, name string) error {
	_, err := c.call(ctx, http.MethodDelete, vmPath(ref)+"/credentials/"+url.PathEscape(name), nil, nil)
	return err
}

// GetVMScreenshot returns a PNG image of a running VM's screen.
func (c *Client) GetVMScreenshot(ctx context.Context, ref string) ([]byte, error) {
	req, err := c.request(ctx, http.MethodGet, vmPath(ref)+"/screenshot", nil)
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("GET %s/screenshot: %w", vmPath(ref), err)
	}
	defer func() { _ = resp.Body.Close() }() // fully read below
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err == nil && resp.StatusCode != http.StatusOK {
		err = apiError(resp, body)
	}
	return body, err
}

// DialVM connects to a TCP port of a running VM.
func (c *Client) DialVM(ctx context.Context, ref string, port int) (io.ReadWriteCloser, error) {
	return c.join(ctx, fmt.Sprintf("%s/ports/%d", vmPath(ref), port))
}

// join opens a WebSocket as a byte stream.
func (c *Client) join(ctx context.Context, path string) (io.ReadWriteCloser, error) {
	conn, err := c.socket(ctx, path)
	if err != nil {
		return nil, err
	}
	return websocket.NetConn(ctx, conn, websocket.MessageBinary), nil
}

func (c *Client) socket(ctx context.Context, path string) (*websocket.Conn, error) {
	req, err := c.request(ctx, http.MethodGet, path, nil)
	if err != nil {
		return nil, err
	}
	conn, resp, err := websocket.Dial(ctx, req.URL.String(), &websocket.DialOptions{HTTPClient: c.http, HTTPHeader: req.Header}) //nolint:bodyclose // the library has read the body
	if err != nil {
		if resp == nil || resp.StatusCode == http.StatusSwitchingProtocols {
			return nil, fmt.Errorf("GET %s: %w", path, err)
		}
		body, readErr := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
		return nil, errors.Join(apiError(resp, body), readErr)
	}
	return conn, nil
}

// DiskImage is a disk image from which VMs are created.
type DiskImage struct {
	// Name is unique within the project.
	Name    string `json:"name"`
	Project string `json:"project,omitempty"`
	// Family and Version are described at [CreateDiskImageRequest].
	Family  string `json:"family,omitempty"`
	Version string `json:"version,omitempty"`
	// State is "ready", "making" (the server is downloading or building it), "failed" or "missing" (the server has lost its file).
	State string `json:"state"`
	// Reason explains a failure. Progress is 0 to 1, and 0 if it is unknown.
	Reason   string  `json:"reason,omitempty"`
	Progress float64 `json:"progress,omitempty"`
	// Digest identifies the file's content: "sha256:" and 64 hex digits.
	Digest string `json:"digest"`
	// Format is "qcow2" or "raw".
	Format string `json:"format"`
	// Kind is "iso" for a CD, "hybrid-iso" for a CD that also boots as a disk, and empty for a disk.
	Kind string `json:"kind,omitempty"`
	// Firmware is the default for its VMs. It is "uefi" for a disk that BIOS cannot boot.
	Firmware string `json:"firmware,omitempty"`
	// Bytes is the file's size. DiskBytes is the minimum size of a VM's disk.
	Bytes     int64     `json:"bytes"`
	DiskBytes int64     `json:"disk_bytes"`
	CreatedAt time.Time `json:"created_at"`
	// CreatedBy is the ID of the key that created it. It is empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
}

// CreateDiskImageRequest is the body of POST /v1/images.
type CreateDiskImageRequest struct {
	// Name is 1 to 128 characters of a-z, 0-9, '.', '_' and '-'.
	Name string `json:"name"`
	// Family groups the versions of an image. A VM that names the family gets the newest. Version is a label, such as "12.8".
	Family  string `json:"family,omitempty"`
	Version string `json:"version,omitempty"`
	// File is the hash of an uploaded file. See [Client.PutUpload].
	File string `json:"file,omitempty"`
	// URL is a file that the server downloads in the background. [Client.GetDiskImage] reports the progress.
	URL string `json:"url,omitempty"`
	// Debian is a suite, such as "bookworm", from whose packages the server builds the image in the background.
	Debian string `json:"debian,omitempty"`
	// VM is the name or ID of a stopped VM, whose disk the server copies in the background.
	VM string `json:"vm,omitempty"`
	// Catalog is a name from [Client.ListCatalogImages]. The server downloads and verifies the image in the background.
	Catalog string `json:"catalog,omitempty"`
	// Checksums is the URL of a list of SHA-256 or SHA-512 checksums, against which the server verifies URL.
	Checksums string `json:"checksums,omitempty"`
}

// ListDiskImages returns all disk images, sorted by name.
func (c *Client) ListDiskImages(ctx context.Context) ([]DiskImage, error) {
	return get[[]DiskImage](ctx, c, "/v1/images")
}

// GetDiskImage returns a disk image by name.
func (c *Client) GetDiskImage(ctx context.Context, name string) (DiskImage, error) {
	return get[DiskImage](ctx, c, "/v1/images/"+url.PathEscape(name))
}

// CreateDiskImage creates a disk image from an uploaded file, or starts to create one from a URL or from Debian packages.
func (c *Client) CreateDiskImage(ctx context.Context, req CreateDiskImageRequest) (DiskImage, error) {
	var out DiskImage
	err := c.callRestricting(ctx, http.MethodPost, "/v1/images", req, &out)
	return out, err
}

// DeleteDiskImage deletes a disk image. VMs that were created from it are not affected.
func (c *Client) DeleteDiskImage(ctx context.Context, name string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/images/"+url.PathEscape(name), nil, nil)
	return err
}
