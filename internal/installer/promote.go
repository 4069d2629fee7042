package installer

import (
	"slices"
	"strings"
)

// nodeMark is a line in the settings file of a server that was a node before, and that the inventory does not list as a node.
const nodeMark = "# This server retains the node that it had before.\n"

// adjustRoles changes the roles of the listed servers that are or were nodes. They retain their nodes, and become servers only with
// Config.Promote. It returns notes for the plan.
func (in *Installer) adjustRoles() (notes []string, err error) {
	if !slices.ContainsFunc(in.servers(), func(v *session) bool { return !v.existing.Node }) {
		return nil, nil // the plan rejects an inventory without the cluster's servers
	}
	for i := range in.listed.Hosts {
		m := &in.listed.Hosts[i]
		v := in.find(m.Name)
		switch {
		case !m.Server:
		case v.existing.Node && (!in.cfg.Promote || v.readOnly):
			m.Server, m.Node = false, true
			if !v.readOnly {
				notes = append(notes, m.Name+" is listed as a server, but remains a node: pass --yes to make it a server")
			}
		case !m.Node && (v.existing.Node || strings.Contains(v.existing.Settings, nodeMark)):
			m.Node, v.retainsNode = true, true
		}
	}
	return notes, in.assignSessions()
}
