package installer

import (
	"net/netip"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
)

// The operations that a host performs.
const (
	DoReadExisting  = "recall"
	DoInspect       = "look"
	DoPorts         = "ports"
	DoApply         = "apply"
	DoToken         = "token"
	DoRevoke        = "revoke"
	DoRemove        = "remove"
	DoSmoke         = "smoke"
	DoRemoveMembers = "part"
	DoLogs          = "logs"
	DoBackUp        = "back-up"
	DoCordon        = "cordon"
	DoUncordon      = "uncordon"
	DoAwaitQuorum   = "await-quorum"
	DoStoreRoster   = "store-roster"
)

// Request is one line of JSON that is sent to the binary on a host.
type Request struct {
	Do string `json:"do"`
	// Colocated selects the proxy that shares the host with a node. It has its own files.
	Colocated bool `json:"beside,omitempty"`
	// Settings is the desired content of the host's settings file.
	Settings string `json:"settings,omitempty"`
	// Check makes DoInspect run all preflight checks, and makes DoRemove a dry run.
	Check bool `json:"check,omitempty"`
	// By identifies the caller to concurrent installations.
	By string `json:"by,omitempty"`
	// Steps are the steps for DoApply, in order. Join is for StepJoin.
	Steps []string `json:"steps,omitempty"`
	Join  *Join    `json:"join,omitempty"`
	// HealthTimeout, if set, makes DoApply an upgrade: the host is rolled back unless it is healthy within that time after its restart.
	// It also limits DoAwaitQuorum.
	HealthTimeout time.Duration `json:"health_timeout,omitempty"`
	// Node is the ID of the node for DoCordon.
	Node string `json:"node,omitempty"`
	// Server is the HOST:PORT for StepServer.
	Server string `json:"server,omitempty"`
	// Storage is for DoInspect, StepPackages and StepNFS.
	Storage HostStorage `json:"storage,omitzero"`
	// Bundle is the manifest hash of the desired bundle, Signer its required signer, and Templates its templates. BundleFile is its path on
	// the host, for StepBundle.
	Bundle     string   `json:"bundle,omitempty"`
	Signer     string   `json:"signer,omitempty"`
	Templates  []string `json:"templates,omitempty"`
	BundleFile string   `json:"bundle_file,omitempty"`
	// Role and Uses describe the token that DoToken creates for the hosts in Names. TokenID is the token that DoRevoke revokes.
	// For DoStoreRoster, Names is the roster.
	Role    string   `json:"role,omitempty"`
	Uses    int      `json:"uses,omitempty"`
	Names   []string `json:"names,omitempty"`
	TokenID string   `json:"token_id,omitempty"`
	// Replace makes DoToken first remove the dead server that has the new server's name.
	Replace bool `json:"replace,omitempty"`
	// Leaving is set for the check of DoRemove if all of several servers are removed. It has the names of all hosts that are removed.
	Leaving []string `json:"leaving,omitempty"`
	// Listen are the ports to open until all hosts have dialed. Dial are the HOST:PORT addresses to test.
	Listen []string `json:"listen,omitempty"`
	Dial   []string `json:"dial,omitempty"`
	// Lines and Follow are for DoLogs.
	Lines  int  `json:"lines,omitempty"`
	Follow bool `json:"follow,omitempty"`
	// Members are the members that DoRemoveMembers drains and removes from the cluster.
	Members []Member `json:"members,omitempty"`
	// Force makes DoRemove proceed even if the cluster still needs the host.
	Force bool `json:"force,omitempty"`
}

// HostStorage is what a host needs for the storage classes of the inventory.
type HostStorage struct {
	// Drivers are those of the classes, on a node.
	Drivers []string `json:"drivers,omitempty"`
	// Offline forbids downloading packages.
	Offline bool `json:"offline,omitempty"`
	// NFSAddress is that of the cluster's own NFS server, if it has one. ServesNFS is true on its host.
	NFSAddress netip.Addr `json:"nfs_address,omitzero"`
	ServesNFS  bool       `json:"serves_nfs,omitempty"`
	// NFSClients may mount it. AllNFSClients is false if the installer has not seen every node.
	NFSClients    []netip.Addr `json:"nfs_clients,omitempty"`
	AllNFSClients bool         `json:"all_nfs_clients,omitempty"`
}

// Existing is the response to DoReadExisting.
type Existing struct {
	// Settings is the host's current settings file.
	Settings string `json:"settings,omitempty"`
	// Addresses are the host's. The first one is on its route to Request.Dial.
	Addresses []netip.Prefix `json:"addresses,omitempty"`
	// ForeignNFS is true if the operator runs an NFS server on the host.
	ForeignNFS bool `json:"foreign_nfs,omitempty"`
	// OwnNFS is true if the host has the NFS service of an earlier installation.
	OwnNFS bool `json:"own_nfs,omitempty"`
	// Node is true if the host has joined a cluster as a node.
	Node bool `json:"node,omitempty"`
}

// Join contains the parameters for joining the cluster.
type Join struct {
	Server  string `json:"server"`
	Token   string `json:"token"`
	Role    string `json:"role"`
	Name    string `json:"name"`
	Address string `json:"address,omitempty"`
}

// Response is one line of JSON from the binary on a host. The last one has Done or Error set.
type Response struct {
	// Step is a progress message.
	Step  string `json:"step,omitempty"`
	Error string `json:"error,omitempty"`
	Done  bool   `json:"done,omitempty"`
	Facts *Facts `json:"facts,omitempty"`
	// Existing is the response to DoReadExisting.
	Existing *Existing `json:"recalled,omitempty"`
	// Token is a join token for Server, and TokenID is its ID.
	Token   string `json:"token,omitempty"`
	TokenID string `json:"token_id,omitempty"`
	Server  string `json:"server,omitempty"`
	// Unreachable are the addresses in Dial that were unreachable.
	Unreachable []string `json:"silent,omitempty"`
	// Access is set by a server that was started.
	Access
	// Leader is set by the check of DoRemove on the leader of several servers.
	Leader bool `json:"leader,omitempty"`
	// Left are the files that DoRemove left because the installer did not create them.
	Left []string `json:"left,omitempty"`
	// Findings are the results of DoSmoke or, for DoPorts, the ports that another process uses.
	Findings []preflight.Finding `json:"findings,omitempty"`
}

// Access is how clients reach a server.
type Access struct {
	ClusterID string `json:"cluster_id,omitempty"`
	APIURL    string `json:"api_url,omitempty"`
	// BrowserURL is the base URL of the console.
	BrowserURL string `json:"browser_url,omitempty"`
	KeyFile    string `json:"key_file,omitempty"`
	// NoKeyFile is true if KeyFile does not exist, as on a server that has joined.
	NoKeyFile bool `json:"no_key_file,omitempty"`
}

// Member is a host that has joined the cluster.
type Member struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	Role string `json:"role"`
	// Installed is true if the installer joined it.
	Installed bool `json:"installed,omitempty"`
}

// Facts is the state that a host reports.
type Facts struct {
	// System is the distribution's display name. SystemID, SystemVersion and SystemLike are ID, VERSION_ID and ID_LIKE from os-release.
	System        string `json:"system"`
	SystemID      string `json:"system_id"`
	SystemVersion string `json:"system_version"`
	SystemLike    string `json:"system_like,omitempty"`

	CPUs        int            `json:"processors"`
	MemoryBytes int64          `json:"memory_bytes"`
	DiskBytes   int64          `json:"disk_bytes"`
	Addresses   []netip.Prefix `json:"addresses"`
	// Range is the host's sandbox address range.
	Range netip.Prefix `json:"range,omitzero"`
	// Now is the host's current time.
	Now time.Time `json:"now"`

	// Role is server, node or proxy, or empty for a new host. Name and ID are set for a member, and for one of several servers.
	Role    string `json:"role,omitempty"`
	Name    string `json:"name,omitempty"`
	ID      string `json:"id,omitempty"`
	Running bool   `json:"running"`
	// Access and Members are set for a running server. A member has only a ClusterID, and Servers, the addresses that it dials.
	Access

	Members []Member `json:"members,omitempty"`
	Servers []string `json:"servers,omitempty"`
	// Roster has the names of the hosts that the installer joined, as this server has stored them.
	Roster []string `json:"roster,omitempty"`
	// Leader, Node and Degraded are set for one of several servers. Node is the ID of its node. Degraded means that a server is not ready.
	Leader   bool   `json:"leader,omitempty"`
	Node     string `json:"node,omitempty"`
	Degraded bool   `json:"degraded,omitempty"`
	// Removed is true for a server that its cluster has removed. Joining is true if a join as a server is unfinished.
	Removed bool `json:"removed,omitempty"`
	Joining bool `json:"joining,omitempty"`
	// Advertise is the cluster-advertise value in the server's desired settings. It is empty if the server detects its address.
	Advertise string `json:"advertise,omitempty"`
	// Instance identifies this boot of the host.
	Instance string `json:"instance,omitempty"`

	// Installed, SettingsCurrent and ServiceCurrent are true if the binary, the settings and the systemd unit, respectively, are up to date. Stale is true
	// if the daemon runs another binary or started before its settings were written.
	Installed       bool `json:"installed"`
	SettingsCurrent bool `json:"settled"`
	// Changes are the names of the settings that differ from the host's existing ones.
	Changes        []string `json:"changes,omitempty"`
	ServiceCurrent bool     `json:"served"`
	Stale          bool     `json:"stale,omitempty"`
	// Outdated is true if the daemon runs another build than the installer. Version is the daemon's, and NewVersion the installer's.
	Outdated   bool   `json:"outdated,omitempty"`
	Version    string `json:"version,omitempty"`
	NewVersion string `json:"new_version,omitempty"`
	// Cordoned is true on a server that has nodes which an interrupted upgrade left cordoned.
	Cordoned bool `json:"cordoned,omitempty"`
	// BundleMissing is true if the host lacks the desired bundle.
	BundleMissing bool `json:"bundle_missing,omitempty"`
	// MissingPackages are needed for storage classes. NFSMissing is true if the NFS service is not as wanted.
	MissingPackages []string `json:"missing_packages,omitempty"`
	NFSMissing      bool     `json:"nfs_missing,omitempty"`
	// Foreign is the path of a settings file that the installer did not write.
	Foreign string `json:"foreign,omitempty"`

	Findings []preflight.Finding `json:"findings,omitempty"`
}
