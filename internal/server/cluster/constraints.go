package cluster

import (
	"cmp"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// TemplateConstraints adds a template's scheduling constraints to r. Apply the create's metadata afterwards, so that it takes precedence.
func TemplateConstraints(r *scheduler.Request, t types.Template) error {
	return ReadConstraints(r, map[string]string{KeyNodeSelector: t.NodeSelector, KeyNodeAffinity: t.NodeAffinity, KeyTolerations: t.Tolerations})
}

// Metadata keys that constrain where a sandbox is scheduled.
const (
	// KeyNodeSelector is a selector that the node's labels must match.
	KeyNodeSelector = types.LabelPrefix + "node-selector"
	// KeyNodeAffinity lists preferences: SELECTOR*WEIGHT;...
	KeyNodeAffinity = types.LabelPrefix + "node-affinity"
	// KeyTolerations lists the taints that the sandbox tolerates.
	KeyTolerations = types.LabelPrefix + "tolerations"
	// KeySticky groups sandboxes for the sticky strategy. The default key is the template.
	KeySticky = types.LabelPrefix + "sticky-key"
)

// Constraints are the scheduling constraints in metadata. Those that it does not specify are nil or empty.
type Constraints struct {
	selector    *scheduler.Selector
	preferences *[]scheduler.Preference
	tolerations *[]scheduler.Toleration
	stickyKey   string
}

// ParseConstraints returns the constraints in metadata. Errors: ErrInvalid, which names the key.
func ParseConstraints(metadata map[string]string) (Constraints, error) {
	selector, selectorErr := parseKey(metadata, KeyNodeSelector, scheduler.ParseSelector)
	preferences, preferencesErr := parseKey(metadata, KeyNodeAffinity, scheduler.ParsePreferences)
	tolerations, tolerationsErr := parseKey(metadata, KeyTolerations, scheduler.ParseTolerations)
	return Constraints{selector, preferences, tolerations, metadata[KeySticky]}, cmp.Or(selectorErr, preferencesErr, tolerationsErr)
}

func parseKey[T any](metadata map[string]string, key string, parse func(string) (T, error)) (*T, error) {
	if metadata[key] == "" {
		return nil, nil
	}
	value, err := parse(metadata[key])
	if err != nil {
		return nil, fmt.Errorf("metadata %s: %w", key, err)
	}
	return &value, nil
}

// Apply replaces the constraints of r with those that c specifies.
func (c Constraints) Apply(r *scheduler.Request) {
	r.Selector, r.Preferences = *cmp.Or(c.selector, &r.Selector), *cmp.Or(c.preferences, &r.Preferences)
	r.Tolerations, r.Key = *cmp.Or(c.tolerations, &r.Tolerations), cmp.Or(c.stickyKey, r.Key)
}

// ReadConstraints adds the constraints in metadata to r. Errors: those of ParseConstraints.
func ReadConstraints(r *scheduler.Request, metadata map[string]string) error {
	c, err := ParseConstraints(metadata)
	c.Apply(r)
	return err
}

// HardConstraints returns the node selector and tolerations in metadata, or nil if there are none.
func HardConstraints(metadata map[string]string) map[string]string {
	var out map[string]string
	for _, key := range []string{KeyNodeSelector, KeyTolerations} {
		if text := metadata[key]; text != "" {
			if out == nil {
				out = make(map[string]string)
			}
			out[key] = text
		}
	}
	return out
}
