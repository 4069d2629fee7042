package sandboxrecord

import (
	"fmt"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// The kinds of disturbances, in the order of the rules. docs/reference/records.md states each rule.
const (
	KindOutOfMemory  = "out_of_memory"
	KindDiskFull     = "disk_full"
	KindStarved      = "starved"
	KindThrottled    = "throttled"
	KindDenied       = "denied"
	KindFrozen       = "frozen"
	KindLost         = "lost"
	KindExpired      = "expired"
	KindDisconnected = "disconnected"
	KindDamaged      = "damaged"
	KindDropped      = "dropped"
)

const (
	// minStarvation is the wait for a CPU from which a sandbox can be starved, and minTimeoutWait that from which it can explain a timeout.
	minStarvation  = 5 * time.Second
	minTimeoutWait = time.Second
	// fullPercent is the share of a disk from which writes fail. A file system needs the rest.
	fullPercent = 90
)

// Disturbance is something other than a sandbox's own work that may have changed its result.
type Disturbance struct{ Kind, Message string }

// Disturbances applies the rules.
func (r *Record) Disturbances() (found []Disturbance) {
	for _, d := range [...]Disturbance{
		{KindOutOfMemory, r.outOfMemory()},
		{KindDiskFull, r.diskFull()},
		{KindStarved, r.starved()},
		{KindThrottled, r.throttled()},
		{KindDenied, r.denied()},
		{KindFrozen, r.frozen()},
		{KindLost, r.lost()},
		{KindExpired, r.expired()},
		{KindDisconnected, r.disconnected()},
		{KindDamaged, r.damaged()},
		{KindDropped, r.dropped()},
	} {
		if d.Message != "" {
			found = append(found, d)
		}
	}
	return found
}

// noteLimits records the limits that the sandbox has reached before an event, because they can change afterwards.
func (r *Record) noteLimits(e *Event) {
	if e.Activity.OOMKills > 0 || e.Cause == types.CauseOutOfMemory {
		r.OOMLimit = e.Resources.MemoryBytes
	}
	if size := e.Resources.DiskBytes; e.Activity.PeakDisk >= size/100*fullPercent {
		r.FullDisk = size
	}
	timedOut := e.Type == "timed_out" || e.Type == "paused" && e.Cause == types.CauseTimeout
	r.Expired = r.Expired || timedOut && r.Commands.Current.Running > 0
}

func (r *Record) outOfMemory() string {
	switch {
	case r.OOMLimit == 0:
		return ""
	case r.OOMKills == 0 || r.Cause == types.CauseOutOfMemory:
		return fmt.Sprintf("the sandbox was stopped at its memory limit of %d MiB", r.OOMLimit>>20)
	}
	return fmt.Sprintf("%s killed at the memory limit of %d MiB%s", Count(r.OOMKills, "process was", "processes were"), r.OOMLimit>>20, list(r.Killed))
}

func (r *Record) diskFull() string {
	switch {
	case r.FullDisk > 0:
		return fmt.Sprintf("it filled its disk of %d MiB", r.FullDisk>>20)
	case r.Commands.Counts().NoSpace > 0:
		return "the guest reported that a command or an upload found no space left"
	}
	return ""
}

func (r *Record) starved() string {
	switch {
	case r.Waited >= minTimeoutWait && r.Commands.Counts().TimedOut > 0:
		return fmt.Sprintf("a command timed out, and it waited %s for a CPU on a busy node", seconds(r.Waited))
	case r.Waited >= max(minStarvation, r.CPU):
		return fmt.Sprintf("it waited %s for a CPU on a busy node, and used %s", seconds(r.Waited), seconds(r.CPU))
	}
	return ""
}

func (r *Record) throttled() string {
	if r.Throttled < max(minTimeoutWait, r.CPU/2) || r.Commands.Counts().TimedOut == 0 {
		return ""
	}
	return fmt.Sprintf("a command timed out, and it waited %s at its own CPU limit", seconds(r.Throttled))
}

func (r *Record) denied() string {
	if r.Denied == 0 {
		return ""
	}
	return Count(r.Denied, "connection or DNS query was", "connections or DNS queries were") + " denied" + list(r.Destinations)
}

func (r *Record) frozen() string {
	switch {
	case r.Freezes == 0:
		return ""
	case !r.FrozenAt.IsZero():
		return "the cluster has stopped it: " + string(r.Cause)
	}
	return fmt.Sprintf("the cluster stopped it %s, for %s", Count(r.Freezes, "time", "times"), seconds(r.Frozen))
}

func (r *Record) lost() string {
	switch {
	case r.End == "lost", r.End == "failed" && r.Cause != types.CauseOutOfMemory:
		return "it ended unexpectedly: " + r.Reason
	case r.Recoveries > 0:
		return "it was recovered after its guest or node was lost"
	case r.Losses > 0 || r.Coverage.Silent != "":
		return "its node stopped responding"
	case r.Loss != "" && r.Loss != types.CauseOutOfMemory:
		return "it lost its processes, because only its files were saved: " + string(r.Loss)
	}
	return ""
}

func (r *Record) expired() string {
	if !r.Expired {
		return ""
	}
	return "the sandbox's timeout ended a running command"
}

func (r *Record) disconnected() string {
	n := r.Commands.Counts().Disconnected
	if n == 0 {
		return ""
	}
	return "the guest reported that the client lost its connection to " + Count(n, "command", "commands")
}

func (r *Record) damaged() string {
	if !r.Damaged {
		return ""
	}
	return "it ran on a damaged image or checkpoint, and may have read wrong data"
}

func (r *Record) dropped() string {
	if r.Dropped == 0 {
		return ""
	}
	return Count(r.Dropped, "attempt to connect was", "attempts to connect were") + " dropped at the connection limit of the sandbox or its node"
}

// Count formats a number with its noun.
func Count(n int64, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.1f s", d.Seconds()) }

func list(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return ": " + strings.Join(names, ", ")
}
