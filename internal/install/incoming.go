package install

import (
	"slices"
	"strings"
)

// listIncoming says what firewalls have to let in for a cluster, with the commands where the machine has ufw or firewalld. Whether they do shows from
// other machines alone.
func listIncoming(walls []firewall, ports []string) []Finding {
	if len(ports) == 0 {
		return nil
	}
	text := "in a cluster, firewalls have to let in " + strings.Join(ports, ", ")
	switch {
	case slices.ContainsFunc(walls, func(w firewall) bool { return w.table == "firewalld" }):
		text += ": firewall-cmd --permanent --add-port=" + strings.Join(ports, " --add-port=") + " && firewall-cmd --reload"
	case slices.ContainsFunc(walls, func(w firewall) bool { return w.hasPrefix("ufw") }): // sandboxes in networks ask their node for names
		text += ": ufw allow " + strings.Join(ports, " && ufw allow ") + " && ufw allow in on " + guestLinks + "+ to any port 53"
	}
	return []Finding{ok("cluster ports", text)}
}
