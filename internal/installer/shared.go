package installer

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/internal/installer/inventory"
)

// sharedMark starts the line of a settings file that stores the settings of --config, as JSON.
const sharedMark = "# From --config: "

// readExisting reads what a host's settings depend on: its current settings file and its addresses.
func (in *Installer) readExisting(ctx context.Context, v *session) error {
	r := Request{Do: DoReadExisting}
	all := in.cfg.Inventory.Hosts // also those outside --limit, so that the result is the same
	if at := slices.IndexFunc(all, func(m inventory.Host) bool { return m.Name != v.host.Name }); at >= 0 {
		dialed := ""
		if peer := in.find(all[at].Name); peer != nil && peer.conn != nil {
			dialed = peer.conn.Address()
		}
		r.Dial = []string{net.JoinHostPort(addressOf(&all[at], dialed, &Facts{}), clusterPort)}
	}
	a, err := v.call(ctx, r, nil)
	if a.Existing != nil {
		v.existing = *a.Existing
	}
	return err
}

// computeSettings computes the settings of each host. Without --config it uses the shared settings of the last installation, and returns
// a note about them.
func (in *Installer) computeSettings() (notes []string, err error) {
	shared := maps.Clone(in.cfg.Settings)
	if shared == nil {
		shared = in.lastShared()
		if len(shared) > 0 {
			notes = append(notes, fmt.Sprintf("keeping the settings of the last --config: %s; --config FILE replaces them", strings.Join(slices.Sorted(maps.Keys(shared)), ", ")))
		}
	}
	if in.cfg.Complete != nil {
		in.cfg.Complete(shared)
	}
	server := in.serverFacts()
	for _, v := range in.sessions {
		m, all := v.host, shared
		if v.node != nil {
			m, all = colocatedSettings(*m, all, in.cfg.DataDir)
		}
		if m.Server && m != in.cfg.Inventory.Server() { // each server has its own address
			all = maps.Clone(all)
			delete(all, "cluster-advertise")
		}
		server.own = in.serverAddress(v)
		if v.settings, err = settingsOf(in.cfg.Inventory, m, all, server); err != nil {
			return nil, err
		}
		text, err := json.Marshal(shared)
		if err != nil {
			return nil, fmt.Errorf("store the settings of --config: %w", err)
		}
		if v.retainsNode {
			v.settings += nodeMark
		}
		v.settings += sharedMark + string(text) + "\n"
	}
	return notes, nil
}

// serverFacts are what a server's settings need beyond the inventory.
type serverFacts struct {
	// own is the serverAddress of this server, and address is that of nfsHost.
	own, address netip.Addr
	// foreignNFS is true if the operator runs an NFS server on nfsHost.
	foreignNFS bool
}

// nfsClass matches the path and the address of the cluster's own NFS server in a settings file.
var nfsClass = regexp.MustCompile(`nfs-server nfs path=(\S+) server=(\S+)`)

func (in *Installer) serverFacts() serverFacts {
	host := in.nfsHost()
	f := serverFacts{address: in.serverAddress(host), foreignNFS: host.existing.ForeignNFS}
	for _, v := range in.servers() {
		if m := nfsClass.FindStringSubmatch(v.existing.Settings); m != nil && !in.healthy(host) { // the class must not change while its host is down
			f.address, _ = netip.ParseAddr(m[2]) // invalid for a name
			f.foreignNFS = m[1] == "/"
		}
	}
	return f
}

// serverAddress returns where other hosts reach a server. It is invalid if that is unknown, or if there are no other hosts.
func (in *Installer) serverAddress(v *session) netip.Addr {
	a := v.host.Known()
	if v.conn != nil && !a.IsValid() && (len(in.cfg.Inventory.Hosts) > 1 || ownNFS(in.cfg.Inventory)) {
		a, _ = netip.ParseAddr(v.address()) // invalid for a name
	}
	return a
}

// address returns where the other hosts reach this one.
func (v *session) address() string {
	return addressOf(v.host, v.conn.Address(), &Facts{Addresses: v.existing.Addresses})
}

// lastShared returns the stored shared settings: a server's, or another host's if no server has them.
func (in *Installer) lastShared() map[string]any {
	var unmarked []map[string]any
	for _, v := range slices.Concat(in.servers(), in.sessions) {
		var settings map[string]any
		_, line, marked := strings.Cut(v.existing.Settings, "\n"+sharedMark)
		switch {
		case !strings.HasPrefix(v.existing.Settings, Mark):
		case marked && yaml.Unmarshal([]byte(line), &settings) == nil && settings != nil: // YAML keeps integers, and JSON is YAML
			return settings
		case yaml.Unmarshal([]byte(v.existing.Settings), &settings) == nil:
			maps.DeleteFunc(settings, func(key string, _ any) bool { return v.host.Settings[key] != "" })
			unmarked = append(unmarked, settings)
		}
	}
	return commonSettings(unmarked, in.cfg.Inventory.Cluster.Range.IsValid(), len(storageClasses(in.cfg.Inventory, serverFacts{})) > 0)
}

// commonSettings reconstructs the shared settings from files of version 0.2, which do not store them: they are those that all hosts
// have and that do not come from the inventory.
func commonSettings(files []map[string]any, listsRange, listsClasses bool) map[string]any {
	common := map[string]any{}
	if len(files) == 0 {
		return common
	}
	listed := map[string]bool{
		"node-name": true, "node-address": true, "cluster-advertise": true, "server-only": true, "network-range": listsRange, "storage-classes": listsClasses,
	}
	for key, value := range files[0] {
		if !listed[key] && !slices.ContainsFunc(files, func(file map[string]any) bool { return !reflect.DeepEqual(file[key], value) }) {
			common[key] = value
		}
	}
	return common
}
