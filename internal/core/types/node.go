package types

import (
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// MaxRestart is how long requests wait for a daemon that restarts. It is below the SDKs' request timeout.
const MaxRestart = 45 * time.Second

// TaintEffect is what a taint does to sandboxes that do not tolerate it.
type TaintEffect string

// The effects of taints.
const (
	// NoSchedule keeps new sandboxes off the node.
	NoSchedule TaintEffect = "NoSchedule"
	// PreferNoSchedule lowers the node's score by the weight of a request's strongest preference.
	PreferNoSchedule TaintEffect = "PreferNoSchedule"
)

// Valid reports whether e is one of the effects.
func (e TaintEffect) Valid() bool { return e == NoSchedule || e == PreferNoSchedule }

// Taint keeps sandboxes off a node unless they tolerate it. A node has at most one taint per key and effect.
type Taint struct {
	Key    string      `json:"key"`
	Value  string      `json:"value,omitempty"`
	Effect TaintEffect `json:"effect"`
}

// String formats the taint as KEY=VALUE:EFFECT or KEY:EFFECT.
func (t Taint) String() string {
	if t.Value == "" {
		return t.Key + ":" + string(t.Effect)
	}
	return t.Key + "=" + t.Value + ":" + string(t.Effect)
}

// Check validates the taint. Errors: ErrInvalid.
func (t Taint) Check() error {
	if err := CheckLabelKey(t.Key); err != nil {
		return err
	}
	if err := CheckLabelValue(t.Value); err != nil {
		return err
	}
	if !t.Effect.Valid() {
		return errdefs.Invalidf("effect %.40q: expected %s or %s, as in gpu=only:%s", t.Effect, NoSchedule, PreferNoSchedule, NoSchedule)
	}
	return nil
}

// Limits on what an administrator can set on one node.
const (
	MaxNodeLabels = 64
	MaxNodeTaints = 32
)

// LabelPrefix is the prefix of the labels that Cloister sets itself.
const LabelPrefix = "cloister.dev/"

// NodeSettings is the administrator's configuration of a node. It is stored separately from what the node reports, so it survives
// re-registration.
type NodeSettings struct {
	// Labels are added to the node's own labels and override those with the same key.
	Labels   map[string]string `json:"labels,omitempty"`
	Taints   []Taint           `json:"taints,omitempty"`
	Cordoned bool              `json:"cordoned,omitempty"`
	// Reason is why the node is cordoned. CordonedAt is when it was last cordoned or uncordoned.
	Reason     string    `json:"reason,omitempty"`
	CordonedAt time.Time `json:"cordoned_at,omitzero"`
	// CordonOwner is empty in the records of earlier releases. Read it with Owner.
	CordonOwner CordonOwner `json:"cordon_owner,omitempty"`
	// Drain is set from the start of a drain until the node is uncordoned. Replace the value instead of modifying it.
	Drain *NodeDrain `json:"drain,omitempty"`
	// Dedication is nil until the node is first dedicated. Replace the value instead of modifying it.
	Dedication *NodeDedication `json:"dedication,omitempty"`
}

// CordonOwner is the automation that has cordoned a node, and that may uncordon it. It is empty for an operator.
type CordonOwner string

// The owners of a cordon.
const (
	// CordonUpgrade expires, because the command that would undo it can be killed.
	CordonUpgrade    CordonOwner = "upgrade"
	CordonKubernetes CordonOwner = "kubernetes"
)

// Check returns ErrInvalid for an unknown owner.
func (o CordonOwner) Check() error {
	if o != "" && o != CordonUpgrade && o != CordonKubernetes {
		return errdefs.Invalidf("cordon owner %.80q: expected %s, %s or none", o, CordonUpgrade, CordonKubernetes)
	}
	return nil
}

// Owner returns the owner of the node's cordon.
func (s *NodeSettings) Owner() CordonOwner { return s.CordonOwner.OrLegacy(s.Reason) }

// Clone returns a copy of s with its own labels and taints.
func (s *NodeSettings) Clone() NodeSettings {
	out := *s
	out.Labels, out.Taints = maps.Clone(s.Labels), slices.Clone(s.Taints)
	return out
}

// AddTaint adds a taint, replacing one with the same key and effect.
func (s *NodeSettings) AddTaint(t Taint) {
	s.RemoveTaint(t.Key, t.Effect)
	s.Taints = append(s.Taints, t)
}

// RemoveTaint removes the taints with the given key and effect. An empty effect matches all. It reports whether any were removed.
func (s *NodeSettings) RemoveTaint(key string, effect TaintEffect) bool {
	before := len(s.Taints)
	s.Taints = slices.DeleteFunc(s.Taints, func(t Taint) bool { return t.Key == key && (effect == "" || t.Effect == effect) })
	return len(s.Taints) < before
}

const (
	maxLabelKey   = 128
	maxLabelValue = 63
)

// CheckLabelKey validates the key of a label or taint. Errors: ErrInvalid.
func CheckLabelKey(key string) error {
	if key == "" || len(key) > maxLabelKey || !labelText(key, true) {
		return errdefs.Invalidf("key %.40q: expected 1 to %d characters of a-z, A-Z, 0-9, '-', '_', '.' and '/', the first and last a letter or digit",
			key, maxLabelKey)
	}
	return nil
}

// CheckLabelValue validates the value of a label or taint. Errors: ErrInvalid.
func CheckLabelValue(value string) error {
	if len(value) > maxLabelValue || !labelText(value, false) {
		return errdefs.Invalidf("value %.40q: expected at most %d characters of a-z, A-Z, 0-9, '-', '_' and '.', the first and last a letter or digit",
			value, maxLabelValue)
	}
	return nil
}

func labelText(text string, slash bool) bool {
	for i := range len(text) {
		c := text[i]
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9':
		case i == 0 || i == len(text)-1:
			return false
		case c == '-', c == '_', c == '.', c == '/' && slash:
		default:
			return false
		}
	}
	return true
}
