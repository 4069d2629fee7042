package installer

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/cloister-dev/cloister/internal/installer/inventory"
	"github.com/cloister-dev/cloister/internal/node/volume/nfsserver"
)

// isOwnNFS reports whether a class is that of nfs_server_enable.
func isOwnNFS(c inventory.StorageClass) bool { return c.Name == "nfs-server" && c.Driver == "nfs" }

func ownNFS(v *inventory.Inventory) bool {
	return slices.ContainsFunc(v.Cluster.StorageClasses, isOwnNFS)
}

// nfsHost returns the server that runs the NFS server of nfs_server_enable: the one that already does, or else the first.
func (in *Installer) nfsHost() *session {
	for _, v := range in.sessions {
		if v.host.Server && v.existing.OwnNFS {
			return v
		}
	}
	return in.find(in.cfg.Inventory.Server().Name)
}

// storageClasses returns the server's storage-classes setting.
func storageClasses(v *inventory.Inventory, server serverFacts) []string {
	var out []string
	for _, c := range v.Cluster.StorageClasses {
		if isOwnNFS(c) && server.address.IsValid() {
			c.Parameters = maps.Clone(c.Parameters)
			c.Parameters["server"] = server.address.String()
			if !server.foreignNFS {
				c.Parameters["path"] = nfsserver.Export
			}
		}
		if text := c.Setting(); text != "" {
			out = append(out, text)
		}
	}
	return out
}

// storageOf returns what a host needs for the storage classes of the inventory.
func (in *Installer) storageOf(v *session) HostStorage {
	s := HostStorage{Offline: in.cfg.Offline}
	if v.host.Node {
		for _, c := range in.cfg.Inventory.Cluster.StorageClasses {
			s.Drivers = append(s.Drivers, c.Driver)
		}
	}
	server := in.serverFacts()
	if !ownNFS(in.cfg.Inventory) || server.foreignNFS || !server.address.IsValid() {
		return s
	}
	s.NFSAddress, s.ServesNFS = server.address, v == in.nfsHost()
	s.AllNFSClients = len(in.cfg.Limit) == 0
	for _, node := range in.sessions {
		s.AllNFSClients = s.AllNFSClients && node.conn != nil
		if node.conn == nil || !node.host.Node || !s.ServesNFS {
			continue
		}
		if a, err := netip.ParseAddr(node.address()); err == nil {
			s.NFSClients = append(s.NFSClients, a)
		}
		for _, p := range node.existing.Addresses { // the node may use any of them as its source
			if a := p.Addr(); a.Is4() == server.address.Is4() && a.IsGlobalUnicast() {
				s.NFSClients = append(s.NFSClients, a)
			}
		}
	}
	return s
}

// nfsPorts lists the port of the NFS server that this installation runs.
func (in *Installer) nfsPorts() []string {
	server := in.nfsHost()
	if s := in.storageOf(server); s.ServesNFS && server.facts != nil && len(in.cfg.Inventory.Hosts) > 1 {
		return []string{opening(server.host.Name, fmt.Sprint(netip.AddrPortFrom(s.NFSAddress, nfsserver.Port)), "the nodes", server.facts.system())}
	}
	return nil
}
