package config

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// OverlayFile is the file in a data directory with the overlay-range that its cluster chose in place of the default.
const OverlayFile = "overlay-range"

// AdoptsOverlay reports whether overlay-range is unset, so that the cluster's choice applies.
func (c *Config) AdoptsOverlay() bool { return !c.overlaySet }

// ChosenOverlay returns the cluster's choice if that applies, and otherwise "".
func (c *Config) ChosenOverlay() string {
	if c.overlaySet || c.OverlayRange == Default().OverlayRange {
		return ""
	}
	return c.OverlayRange
}

// LoadOverlay applies the cluster's choice, which a join may have stored since Load.
func (c *Config) LoadOverlay() {
	if !c.overlaySet {
		text, _ := os.ReadFile(filepath.Join(c.DataDir, OverlayFile)) // usually missing
		c.OverlayRange = cmp.Or(strings.TrimSpace(string(text)), Default().OverlayRange)
	}
}

// StoreOverlay stores a cluster's choice in a data directory. An empty one means the default.
func StoreOverlay(dataDir, chosen string) error {
	path := filepath.Join(dataDir, OverlayFile)
	if chosen == "" {
		return os.RemoveAll(path)
	}
	return durable.Write(path, []byte(chosen+"\n"), 0o600)
}
