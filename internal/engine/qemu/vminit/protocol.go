package vminit

import (
	"net/netip"
	"time"
)

// Request is a request from the node to the VM. Unset fields change nothing, except Hold.
type Request struct {
	// Args and Env describe the first process. Only the first request has them.
	Args []string `json:"args,omitempty"`
	Env  []string `json:"env,omitempty"`
	// Hostname is the VM's hostname.
	Hostname string `json:"hostname,omitempty"`
	// Network is the configuration of the VM's interface.
	Network *Network `json:"network,omitempty"`
	// Now sets the clock. Seed reseeds the random number generator, so that clones differ.
	Now  time.Time `json:"now,omitzero"`
	Seed []byte    `json:"seed,omitempty"`
	// GrowDisk is the new size of the disk's file system, in bytes.
	GrowDisk int64 `json:"grow_disk,omitempty"`
	// Hold flushes and freezes the disk until a request without Hold arrives.
	Hold bool `json:"hold,omitempty"`
}

// Network is a VM's address on a point-to-point link.
type Network struct {
	Address netip.Addr `json:"address"`
	Gateway netip.Addr `json:"gateway"`
	MTU     int        `json:"mtu"`
}

// Response is the VM's response to a Request. The VM also sends one when it has booted.
type Response struct {
	// Ready is set in that first message.
	Ready bool `json:"ready,omitempty"`
	// Error describes a failure. NoProgram means that the first process's executable was not found.
	Error     string `json:"error,omitempty"`
	NoProgram bool   `json:"no_program,omitempty"`
}
