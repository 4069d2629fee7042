// Package discovery implements `cloister launch`: hosts that share a token form a cluster, in any start order and before a server exists.
// It owns the launch record, the gossip pool and the rotation of the token.
//
// Decide determines whether this host creates the cluster, waits, or requests to join. Admission is up to the server. Run does this before
// the daemon starts; the daemon then opens its own Pool. Pool.mu guards the record, and is held while the record is written.
package discovery

import (
	"cmp"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// MaxNumber is the highest launch ID.
const MaxNumber = 65535

// Founder is the launch ID of the host that creates the cluster by default.
const Founder = 1

// defaultServers is the number of servers in a new cluster.
const defaultServers = 3

// recordVersion is the format version of the launch record.
const recordVersion = 1

// Record is a host's launch record, stored in the data directory.
type Record struct {
	Version int `json:"version"`
	// Machine is a random ID that is unique to this host.
	Machine string `json:"machine"`
	Number  uint32 `json:"number"`
	// Servers is the highest launch ID that becomes a server. It is 0 in a cluster that was founded with a single server.
	Servers uint32 `json:"servers,omitempty"`
	// LaunchedAt is the time of the launch.
	LaunchedAt time.Time `json:"launched_at,omitzero"`
	// Refused is the reason why the host gave up joining. Such a host may be launched again with other options.
	Refused string `json:"refused,omitempty"`
	// Key is derived from the launch token, which is never stored.
	Key auth.LaunchKey `json:"key"`
	// Others are the additional keys that are valid during a token rotation.
	Others []auth.LaunchKey `json:"others,omitempty"`
	// Targets are the HOST:PORT addresses that the host dials. Learned are the addresses of the peers that it has found.
	Targets []string `json:"targets,omitempty"`
	Learned []string `json:"learned,omitempty"`
	// FounderAddress is the last known address of host 1. Only the other servers store it.
	FounderAddress string `json:"founder_address,omitempty"`
	// Creates lets this host create the cluster in place of host 1. It applies to one launch, and is not stored.
	Creates bool `json:"-"`
}

// Read loads a launch record. It returns ErrNotFound if the host was not launched.
func Read(path string) (Record, error) {
	var r Record
	text, err := os.ReadFile(path) //nolint:gosec // the operator names the data directory
	if errors.Is(err, os.ErrNotExist) {
		return r, errdefs.NotFoundf("this host was not launched: run `cloister launch --id N --token TOKEN`")
	}
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		return r, fmt.Errorf("read %s: %w", path, err)
	}
	if r.Version != recordVersion {
		return r, errdefs.Unsupportedf("%s has version %d and this build reads %d: run a newer cloister", path, r.Version, recordVersion)
	}
	return r, nil
}

// Write saves the record.
func (r *Record) Write(path string) error {
	text, err := json.Marshal(r)
	if err == nil {
		err = durable.Write(path, append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the launch record: %w", err)
	}
	return nil
}

// New returns the record for a host's first launch. Errors: ErrInvalid.
func New(number uint32, key auth.LaunchKey) (Record, error) {
	if number == 0 || number > MaxNumber {
		return Record{}, errdefs.Invalidf("id %d: must be 1 to %d, and unique per host; host %d creates the cluster", number, MaxNumber, Founder)
	}
	return Record{Version: recordVersion, Machine: strings.ToLower(rand.Text()), Number: number, Key: key, LaunchedAt: time.Now().UTC().Truncate(time.Microsecond)}, nil
}

// CheckSame returns ErrConflict if number or key differs from the record.
func (r *Record) CheckSame(number uint32, key auth.LaunchKey) error {
	switch {
	case number != r.Number:
		return errdefs.Conflictf("this host was launched with ID %d and cannot change to %d: run `cloister resume` to start it, or `cloister reset` to remove it from the cluster", r.Number, number)
	case subtle.ConstantTimeCompare(key, r.Key) != 1:
		return errdefs.Conflictf("this host was launched with another token, or its token has been replaced: run `cloister resume` to start it, or `cloister reset` to remove it from the cluster")
	}
	return nil
}

// Retry resets the record of a rejected host, with another number or key. A zero number or an empty key leaves the old value. Errors:
// ErrInvalid.
func (r *Record) Retry(number uint32, key auth.LaunchKey) error {
	if len(key) == 0 {
		key = r.Key
	}
	next, err := New(cmp.Or(number, r.Number), key)
	if err != nil {
		return err
	}
	next.Machine, next.Targets, next.Learned = r.Machine, r.Targets, r.Learned
	*r = next
	return nil
}

// Connect adds targets, or replaces all of them.
func (r *Record) Connect(hosts []string, replace bool) {
	if replace {
		r.Targets, r.Learned = nil, nil
	}
	for _, h := range hosts {
		if !slices.Contains(r.Targets, h) {
			r.Targets = append(r.Targets, h)
		}
	}
}

// Forget removes targets. It returns ErrNotFound if a host is not a target.
func (r *Record) Forget(hosts []string) error {
	for _, h := range hosts {
		if !slices.Contains(r.Targets, h) {
			return errdefs.NotFoundf("%s is not a target of this host, so nothing was changed; its targets are: %s", h, orNone(r.Targets))
		}
	}
	gone := func(h string) bool { return slices.Contains(hosts, h) }
	r.Targets, r.Learned = slices.DeleteFunc(r.Targets, gone), slices.DeleteFunc(r.Learned, gone)
	return nil
}

func orNone(all []string) string {
	if len(all) == 0 {
		return "none"
	}
	return strings.Join(all, ", ")
}
