// Package activity defines what a node measures of a sandbox between two of its events.
//
// Each event of a node has the Activity since that node's previous event of the sandbox, so that their sum covers moves and restarts. The
// package does no I/O. Values are never modified in place, so copies may share their slices.
package activity

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
)

const (
	// MaxNames limits the killed processes and the denied destinations that an Activity names.
	MaxNames = 8
	// maxName fits a DNS name with a port.
	maxName = 260
	// maxAmount limits a reported number, so that sums do not overflow. As a duration, it is more than two years.
	maxAmount = 1 << 56
)

// Usage is what a node has measured.
type Usage struct {
	// CreateWait is the time from the create's arrival at the server until the sandbox ran.
	CreateWait time.Duration `json:"create_wait,omitempty"`
	// CPU is the CPU time. Throttled is the wait for the sandbox's own CPU quota, and Waited the wait behind other guests.
	CPU       time.Duration `json:"cpu,omitempty"`
	Throttled time.Duration `json:"throttled,omitempty"`
	Waited    time.Duration `json:"waited,omitempty"`
	// PeakMemory and PeakDisk are in bytes.
	PeakMemory int64 `json:"peak_memory,omitempty"`
	PeakDisk   int64 `json:"peak_disk,omitempty"`
	// PeakCharged is the kernel's peak, which includes the page cache. Unlike PeakMemory, it is never too low. It is 0 if unknown.
	PeakCharged int64 `json:"peak_charged,omitempty"`
	// OOMKills counts the processes that were killed for memory. Killed has their first distinct names.
	OOMKills int64    `json:"oom_kills,omitempty"`
	Killed   []string `json:"killed,omitempty"`
	// Denied counts the denials in the egress log. Destinations has their first distinct names or addresses.
	Denied       int64    `json:"denied,omitempty"`
	Destinations []string `json:"destinations,omitempty"`
	// Dropped counts the attempts to connect that the node dropped at a limit on tracked connections.
	Dropped int64 `json:"dropped,omitempty"`
	// Damaged means that the sandbox has run on a damaged image or checkpoint.
	Damaged bool `json:"damaged,omitempty"`
}

// Add adds a later Usage.
func (u *Usage) Add(more *Usage) {
	u.CreateWait, u.CPU, u.Throttled, u.Waited = u.CreateWait+more.CreateWait, u.CPU+more.CPU, u.Throttled+more.Throttled, u.Waited+more.Waited
	u.PeakMemory, u.PeakDisk, u.PeakCharged = max(u.PeakMemory, more.PeakMemory), max(u.PeakDisk, more.PeakDisk), max(u.PeakCharged, more.PeakCharged)
	u.OOMKills, u.Killed = u.OOMKills+more.OOMKills, withNames(u.Killed, more.Killed)
	u.Denied, u.Destinations = u.Denied+more.Denied, withNames(u.Destinations, more.Destinations)
	u.Dropped, u.Damaged = u.Dropped+more.Dropped, u.Damaged || more.Damaged
}

func withNames(names, more []string) []string {
	for _, name := range more {
		if name = Clip(name, maxName); name != "" && len(names) < MaxNames && !slices.Contains(names, name) {
			names = append(slices.Clip(names), name)
		}
	}
	return names
}

// Activity is the part of an event that describes the time since the previous one.
type Activity struct {
	Usage

	// Previous is the node's sequence number of the previous event, or 0 if the sandbox is new on the node. It reveals a missing event.
	Previous int64 `json:"previous,omitempty"`
	// Commands is nil unless the node has asked the guest since then.
	Commands *CommandLog `json:"commands,omitempty"`
}

// Parse decodes a node's JSON encoding of an Activity, and applies the limits.
func Parse(data []byte) (*Activity, error) {
	var a Activity
	if err := json.Unmarshal(data, &a); err != nil {
		return nil, fmt.Errorf("parse activity: %w", err)
	}
	a.CreateWait, a.CPU, a.Throttled, a.Waited = amount(a.CreateWait), amount(a.CPU), amount(a.Throttled), amount(a.Waited)
	a.PeakMemory, a.PeakDisk, a.OOMKills, a.Denied = amount(a.PeakMemory), amount(a.PeakDisk), amount(a.OOMKills), amount(a.Denied)
	a.PeakCharged, a.Killed, a.Destinations = amount(a.PeakCharged), withNames(nil, a.Killed), withNames(nil, a.Destinations)
	if a.Dropped = amount(a.Dropped); a.Commands != nil {
		a.Commands.limit()
	}
	return &a, nil
}

func amount[T ~int64](n T) T { return min(max(n, 0), maxAmount) }

// Clip returns a copy of the start of a text as one line of at most limit bytes.
func Clip(text string, limit int) string {
	return strings.Clone(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(text[:min(len(text), limit)], "")))
}
