package types

import (
	"net/netip"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// VMID identifies a VM. IDs are never reused.
type VMID string

const vmPrefix = "vm"

const vmIDForm pattern = `^` + vmPrefix + `[a-z0-9]{18}$`

// NewVMID returns a new VM ID.
func NewVMID() VMID { return VMID(vmPrefix + randomText(18)) }

// Valid reports whether id is well-formed. A valid ID is safe as a file name or host name.
func (id VMID) Valid() bool { return vmIDForm.MatchString(string(id)) }

// VM is a virtual machine with a persistent disk.
type VM struct {
	ID VMID `json:"id"`
	// Name is unique within the project.
	Name    string  `json:"name"`
	Project Project `json:"project"`
	// Node is the node that stores its disk.
	Node NodeID `json:"node"`
	// Image is the disk's base image, and ImageName is that image's name when the VM was created.
	Image     string `json:"image"`
	ImageName string `json:"image_name,omitempty"`
	// Format is the format of the image file.
	Format      DiskFormat `json:"format"`
	CPUs        int        `json:"cpus"`
	MemoryBytes int64      `json:"memory_bytes"`
	DiskBytes   int64      `json:"disk_bytes"`
	// User is the account created at first boot; empty for VMs of earlier versions.
	User string `json:"user,omitempty"`
	// Ports configures how the proxy reaches its ports. It is nil for VMs of earlier versions, whose ports stay closed.
	Ports *Ports `json:"ports,omitempty"`
	// Egress are its outbound rules; nil for internet access.
	Egress *EgressRules `json:"egress,omitempty"`
	// Member is its permanent network membership; the zero value for none.
	Member VMMember `json:"member,omitzero"`
	// Credentials are the valid credentials and some expired ones. They are never sent to nodes.
	Credentials []VMCredential `json:"credentials,omitempty"`
	// AutoStart starts the VM when its host boots, if it was running before.
	AutoStart bool      `json:"auto_start,omitempty"`
	CreatedAt time.Time `json:"created_at"`
	// CreatedBy is the ID of the key that created it; empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
	// Owner is the user whose quota it uses; empty for none, and in records of version 0.2.
	Owner string `json:"owner,omitempty"`
	// Hardware is fixed at creation, except for the discs.
	Hardware VMHardware `json:"hardware,omitzero"`
	// Protected blocks deletion and rollback.
	Protected bool `json:"protected,omitempty"`
	// Keyboard is the keyboard layout of its image, if known.
	Keyboard string `json:"keyboard,omitempty"`
	// Removing means that its disk is being deleted or has been deleted.
	Removing bool `json:"removing,omitempty"`
}

// VMMember is a VM's network and its address in that network.
type VMMember struct {
	Network string `json:"network"`
	Address string `json:"address"`
}

// Membership returns the VM as a network member, or false if it is in no network.
func (v *VM) Membership() (NetworkMember, bool) {
	a, err := netip.ParseAddr(v.Member.Address)
	if err != nil {
		return NetworkMember{}, false
	}
	return NetworkMember{ID: SandboxID(v.ID), Project: v.Project, Network: v.Member.Network, Name: v.Name, Address: a, Node: v.Node}, true
}

// Size returns the resources that the VM reserves while it runs.
func (v *VM) Size() Resources {
	return Resources{MilliCPU: int64(v.CPUs) * 1000, MemoryBytes: v.MemoryBytes, DiskBytes: v.DiskBytes}
}

// VMState is a VM's lifecycle state.
type VMState string

// The states of a VM. The server reports VMUnknown while the VM's node is unreachable; nodes never report it.
const (
	VMCreating  VMState = "creating"
	VMRunning   VMState = "running"
	VMPaused    VMState = "paused"
	VMStopping  VMState = "stopping"
	VMStopped   VMState = "stopped"
	VMCrashed   VMState = "crashed"
	VMSuspended VMState = "suspended"
	VMUnknown   VMState = "unknown"
)

// Off reports whether the VM is powered off.
func (s VMState) Off() bool { return s == VMStopped || s == VMCrashed || s == VMCreating }

// VMStatus is a VM's state and the reason for it.
type VMStatus struct {
	State VMState `json:"state"`
	// Reason is one human-readable sentence.
	Reason string    `json:"reason,omitempty"`
	Since  time.Time `json:"since"`
	// Cause is CauseLowDisk or CauseShutdown if the node has paused or stopped the VM for that, and otherwise empty.
	Cause Cause `json:"cause,omitempty"`
	// Interrupted means that the node will start the stopped VM again without a request. The node derives it from its record.
	Interrupted bool `json:"-"`
}

// VMSnapshot is a point-in-time snapshot of a VM's disk.
type VMSnapshot struct {
	Name      string    `json:"name"`
	CreatedAt time.Time `json:"created_at"`
}

const vmSnapshotForm pattern = `^[a-z][a-z0-9._-]{0,62}$`

// CheckVMSnapshotName validates the name of a snapshot. Errors: ErrInvalid.
func CheckVMSnapshotName(name string) error {
	if !vmSnapshotForm.MatchString(name) { // QEMU would interpret a numeric name as a snapshot ID
		return errdefs.Invalidf("snapshot name %.80q: expected 1 to 63 characters of a-z, 0-9, '.', '_' and '-', the first a letter, as in before-upgrade", name)
	}
	return nil
}

// VMAction is a power action on a VM.
type VMAction string

// The actions. VMStop requests a guest shutdown and powers the VM off after a timeout. VMRestart does the same and then starts it. VMReset
// is a hard reset.
const (
	VMStart   VMAction = "start"
	VMStop    VMAction = "stop"
	VMRestart VMAction = "restart"
	VMReset   VMAction = "reset"
	VMPause   VMAction = "pause"
	VMResume  VMAction = "resume"
)

// VMActions returns all actions.
func VMActions() []VMAction {
	return []VMAction{VMStart, VMStop, VMRestart, VMReset, VMPause, VMResume}
}

// Valid reports whether a is one of the actions.
func (a VMAction) Valid() bool { return slices.Contains(VMActions(), a) }

// vmNameForm matches VM names, which are also host names.
const vmNameForm pattern = `^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`

// CheckVMName validates the name of a VM. Errors: ErrInvalid.
func CheckVMName(name string) error {
	if !vmNameForm.MatchString(name) {
		return errdefs.Invalidf("name %.80q: expected a host name, 1 to 63 characters of a-z, 0-9 and '-', as in build-1", name)
	}
	if VMID(name).Valid() {
		return errdefs.Invalidf("name %q: it has the form of a VM ID; choose another name", name)
	}
	return nil
}

// DiskFormat is the format of a disk image file.
type DiskFormat string

// The disk formats.
const (
	DiskQCOW2 DiskFormat = "qcow2"
	DiskRaw   DiskFormat = "raw"
)

// Valid reports whether f is one of the formats.
func (f DiskFormat) Valid() bool { return f == DiskQCOW2 || f == DiskRaw }

// DiskImage is a base image for VM disks. Its file is content-addressed and immutable.
type DiskImage struct {
	// Name is unique within the project.
	Name    string  `json:"name"`
	Project Project `json:"project"`
	// Family groups successive versions of an image, and its name resolves to the newest. Version is for display. Both are optional.
	Family  string `json:"family,omitempty"`
	Version string `json:"version,omitempty"`
	// Digest is "sha256:" followed by the 64 hex digits of the file's hash.
	Digest string     `json:"digest"`
	Format DiskFormat `json:"format"`
	Kind   ImageKind  `json:"kind,omitempty"`
	// Hardware has the defaults for VMs that are created from the image. It has no discs.
	Hardware VMHardware `json:"hardware,omitzero"`
	// Keyboard is the guest's keyboard layout, if known.
	Keyboard string `json:"keyboard,omitempty"`
	// Egress has the outbound rules of the VM that it was saved from. It is nil in images before 0.7.
	Egress *EgressRules `json:"egress,omitempty"`
	// Bytes is the file size. DiskBytes is the virtual size, which is the minimum for a VM's disk.
	Bytes     int64     `json:"bytes"`
	DiskBytes int64     `json:"disk_bytes"`
	CreatedAt time.Time `json:"created_at"`
	CreatedBy string    `json:"created_by,omitempty"`
}

// FirstBoot is the cloud-init configuration for a VM's first boot.
type FirstBoot struct {
	// User gets passwordless sudo.
	User string
	// PasswordHash has the format of crypt(3). Empty locks the password.
	PasswordHash string
	SSHKeys      []string
	// UserData is the caller's optional cloud-init user data. It takes precedence over the other fields.
	UserData string
}

const vmUserForm pattern = `^[a-z_][a-z0-9_-]{0,31}$`

const (
	maxSSHKeys = 100
	// maxUserData is the limit that cloud providers use, in bytes.
	maxUserData = 64 << 10
)

// Check validates the user name and the size limits. It does not parse the keys. Errors: ErrInvalid.
func (f *FirstBoot) Check() error {
	switch {
	case !vmUserForm.MatchString(f.User) || f.User == "root":
		return errdefs.Invalidf("user %.40q: expected 1 to 32 characters of a-z, 0-9, '_' and '-', the first a letter, and not root", f.User)
	case len(f.SSHKeys) > maxSSHKeys:
		return errdefs.Invalidf("%d SSH keys: expected at most %d", len(f.SSHKeys), maxSSHKeys)
	case len(f.UserData) > maxUserData:
		return errdefs.Invalidf("user data of %d bytes: expected at most %s", len(f.UserData), FormatBytes(maxUserData))
	}
	return nil
}
