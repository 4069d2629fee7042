package cluster

import (
	"cmp"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// ObjectKind is a type of stored object of which a project can have a limited number, with or without a quota.
type ObjectKind string

// The kinds of object.
const (
	KindKeys      ObjectKind = "API keys"
	KindTemplates ObjectKind = "templates"
	KindSnapshots ObjectKind = "snapshots"
	KindVolumes   ObjectKind = "volumes"
	KindNetworks  ObjectKind = "networks"
	KindVMs       ObjectKind = "VMs"
	KindImages    ObjectKind = "images"
	KindWorkshops ObjectKind = "workshops"
	KindSecrets   ObjectKind = "secrets"
)

// MaxOf returns how many objects of a kind one project can have.
func (l Limits) MaxOf(kind ObjectKind) int {
	byDefault := 1000
	switch kind {
	case KindTemplates:
		byDefault = 100_000
	case KindSnapshots, KindVolumes, KindVMs:
		byDefault = 10_000
	case KindWorkshops:
		byDefault = 100
	case KindKeys, KindNetworks, KindImages, KindSecrets:
	}
	return cmp.Or(l.MaxObjects, byDefault)
}

// creations counts the objects that are being stored.
type creations struct {
	mu       sync.Mutex
	inFlight map[creation]int
}

type creation struct {
	project types.Project
	kind    ObjectKind
}

// add changes a count and returns the new value.
func (cs *creations) add(key creation, by int) int {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.inFlight == nil {
		cs.inFlight = make(map[creation]int)
	}
	n := cs.inFlight[key] + by
	if cs.inFlight[key] = n; n == 0 {
		delete(cs.inFlight, key)
	}
	return n
}

// WithObjectLimit calls create unless the project has reached its limit for the kind. count returns how many it has. Concurrent calls cannot
// exceed the limit. Errors: those of create; ErrExhausted, with CodeQuota.
func (c *Cluster) WithObjectLimit(p types.Project, kind ObjectKind, count func() int, create func() error) error {
	inFlight := c.creations.add(creation{p, kind}, 1)
	defer c.creations.add(creation{p, kind}, -1)
	if limit := c.Limits.MaxOf(kind); count()+inFlight > limit {
		return TooMany(p, kind, limit)
	}
	return create()
}

// TooMany is the error for a project that has reached its limit for a kind: ErrExhausted, with CodeQuota.
func TooMany(p types.Project, kind ObjectKind, limit int) error {
	return errdefs.WithCode(errdefs.CodeQuota, errdefs.Exhaustedf("project %s has reached the limit of %d %s; remove one first", p, limit, kind))
}
