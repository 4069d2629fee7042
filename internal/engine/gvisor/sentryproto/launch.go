package sentryproto

import (
	"path/filepath"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/runsc/config"
	"gvisor.dev/gvisor/runsc/flag"
	"gvisor.dev/gvisor/runsc/specutils"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
)

// LauncherName is the launcher's process name. It has the maximum length of 15 bytes.
const LauncherName = "cloister-launch"

// StartRequest asks the launcher for a sentry, a mount server or an exit status.
type StartRequest struct {
	// Ended, if not 0, requests the exit status of that PID.
	Ended int `json:"ended,omitempty"`

	// Dirs requests a mount server. The files are its sockets, and the files for joining a cgroup.
	Dirs []mounts.Dir `json:"dirs,omitempty"`
	// Locks counts the locked files between the two.
	Locks int `json:"locks,omitempty"`
	// Keep sets the number of prestarted mount servers.
	Keep *int `json:"keep,omitempty"`

	ID     string                     `json:"id,omitempty"`
	Flags  []string                   `json:"flags,omitempty"` // gVisor's configuration
	Spec   *specs.Spec                `json:"spec,omitempty"`
	Bundle string                     `json:"bundle,omitempty"`
	Mounts []specutils.GoferMountConf `json:"mounts,omitempty"`
	// CPUs is that of Boot, which the process reads only after its runtime has started.
	CPUs int64 `json:"cpus,omitempty"`
	// Numbers are the --pass-fd numbers of the files that follow the disk and the mounts. Group means that the last file is a cgroup
	// directory.
	Numbers []int `json:"numbers,omitempty"`
	Group   bool  `json:"group,omitempty"`
}

// StartResponse is the launcher's response. Status is nil if the process is unknown or still running.
type StartResponse struct {
	Sandbox *Sentry          `json:"sandbox,omitempty"`
	Status  *unix.WaitStatus `json:"status,omitempty"`
	Server  int              `json:"server,omitempty"` // PID of the mount server
	Err     string           `json:"err,omitempty"`
}

// Sentry is a process that waits for its start signal.
type Sentry struct {
	// ID names the guest in control calls.
	ID  string `json:"id"`
	PID int    `json:"pid"`
	// Socket is the path of the control socket.
	Socket string `json:"controlSocketPath"`
}

// SocketPath returns the path of a guest's control socket in the engine's directory.
func SocketPath(root, id string) string { return filepath.Join(root, "runsc-"+id+".sock") }

// SidecarFlag lets the gVisor version of 0.1 to 0.3 run as one binary.
const SidecarFlag = "--sidecar-usage-policy=LEGACY_DEPRECATED_SLOW_EMBEDDED_FALLBACK"

// ParseConf reads gVisor's configuration from its flags.
func ParseConf(flags []string) (*config.Config, error) {
	fs := flag.NewFlagSet("gvisor", flag.ContinueOnError)
	config.RegisterFlags(fs)
	if err := fs.Parse(flags); err != nil {
		return nil, err
	}
	return config.NewFromFlags(fs)
}
