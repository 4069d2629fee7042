package engine

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Phase tells whether a tenant's code can run during a part of an operation.
type Phase bool

// The phases. CPU time counts against a guest's share only while the guest runs. It always counts against its project's share.
const (
	GuestRunning Phase = false
	GuestStopped Phase = true
)

// Tenant tells the CPU scheduler how to treat a guest.
type Tenant struct {
	// Project names the account that the guest's CPU time counts against. The node's own processes have none.
	Project string
	// MilliCPU is the guest's weight within its project.
	MilliCPU int64
	// TakesTurns means that the guest works more efficiently in uninterrupted turns, and may nearly stand still in between.
	TakesTurns bool
}

// Prioritizer lets an operation on a guest proceed beside busy guests. cgroup.Groups implements it.
type Prioritizer interface {
	// Prioritize puts the guest first in the queue for the CPUs until end is called. Further calls of end do nothing.
	Prioritize(id types.SandboxID, phase Phase) (end func())
}

// CPUScheduler divides the CPUs of a contended node among its guests. cgroup.Groups implements it.
type CPUScheduler interface {
	Prioritizer
	// Assign describes a guest. During an operation, its cgroup need not exist yet.
	Assign(id types.SandboxID, t Tenant)
	// Requested reports that a client has sent something to a guest. A guest that waits for a CPU then gets a short turn.
	Requested(id types.SandboxID)
	// Waited returns how long a guest has waited behind other guests for a CPU. The count restarts with each guest and each daemon.
	Waited(id types.SandboxID) time.Duration
	// Contention returns the share of the last seconds that busy guests have spent waiting, from 0 to 1.
	Contention() float64
}

// NoScheduler is a CPUScheduler without effect.
type NoScheduler struct{}

// Prioritize implements Prioritizer.
func (NoScheduler) Prioritize(types.SandboxID, Phase) (end func()) { return func() {} }

// Assign implements CPUScheduler.
func (NoScheduler) Assign(types.SandboxID, Tenant) {}

// Requested implements CPUScheduler.
func (NoScheduler) Requested(types.SandboxID) {}

// Waited implements CPUScheduler.
func (NoScheduler) Waited(types.SandboxID) time.Duration { return 0 }

// Contention implements CPUScheduler.
func (NoScheduler) Contention() float64 { return 0 }
