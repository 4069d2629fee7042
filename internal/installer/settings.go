package installer

import (
	"cmp"
	"errors"
	"fmt"
	"net"

	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/internal/installer/inventory"
)

// Mark is the first line of the settings files that the installer writes. It does not overwrite files without it, so the text must not
// change.
const Mark = "# Written by `cloister install`, which replaces it: change the inventory, or the file given with --config."

// The default ports of cluster-addr, node-addr and store-addr.
const (
	clusterPort = "3003"
	nodePort    = "3004"
	storePort   = "3008"
)

// settingsOf returns a host's settings file. more are the settings that all hosts share.
func settingsOf(v *inventory.Inventory, m *inventory.Host, more map[string]any, server serverFacts) (string, error) {
	all := map[string]any{"node-name": m.Name}
	if r := v.Cluster.Range; r.IsValid() {
		all["network-range"] = r.String()
	}
	switch known := m.Known(); {
	case m.Server:
		if _, given := more["cluster-advertise"]; known.IsValid() || server.own.IsValid() && !given {
			all["cluster-advertise"] = net.JoinHostPort(cmp.Or(known, server.own).String(), portIn(m, more, "cluster-addr", clusterPort))
		}
		if !m.Node {
			all["server-only"] = true
		}
		if classes := storageClasses(v, server); len(classes) > 0 {
			all["storage-classes"] = classes
		}
	case m.Node && known.IsValid():
		all["node-address"] = known.String()
	}
	for key, value := range more {
		if _, ours := all[key]; ours {
			return "", fmt.Errorf("setting %s comes from the inventory: remove it from the file given with --config", key)
		}
		all[key] = value
	}
	if err := protectPassphrase(all, m); err != nil {
		return "", err
	}
	for key, value := range m.Settings { // per-host settings take precedence
		all[key] = value
	}
	text, err := yaml.Marshal(all)
	if err != nil {
		return "", fmt.Errorf("write settings: %w", err)
	}
	return Mark + "\n" + string(text), nil
}

// protectPassphrase removes the backup passphrase from the shared settings of a host that is not a server.
func protectPassphrase(settings map[string]any, m *inventory.Host) error {
	if _, given := settings["backup-passphrase"]; given { // every host stores all shared settings in a comment
		return errors.New("backup-passphrase would be copied to every host: store it in a file on each server, and set backup-passphrase-file")
	}
	if !m.Server {
		delete(settings, "backup-passphrase-file")
	}
	return nil
}

// portIn returns the port of a host's address setting, or the default.
func portIn(m *inventory.Host, shared map[string]any, setting, otherwise string) string {
	address, _ := shared[setting].(string)
	if _, port, err := net.SplitHostPort(cmp.Or(m.Settings[setting], address)); err == nil {
		return port
	}
	return otherwise
}
