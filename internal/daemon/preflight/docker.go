package preflight

import (
	"os/exec"
	"slices"
)

// exemptFromDocker removes Docker's forward policy from the model if the node has exempted its own links from it, or will at its start.
func exemptFromDocker(walls []*firewall, s *Settings) {
	packets, own := guestFlows(s.Range)[0].packets, linkName(guestLinks+s.Node+"000001")
	request, reply := packets[0].with(fieldIn, own), packets[1].with(fieldOut, own)
	for _, w := range walls {
		i := slices.IndexFunc(w.base, func(c baseChain) bool { return c.name == hookForward })
		if i < 0 || !w.onlyDocker() {
			continue
		}
		_, noTool := exec.LookPath("iptables")
		planned := s.DockerForwarding && !s.NodeRuns && noTool == nil
		if c := &w.base[i]; planned || !w.drops(*c, request, false) && !w.drops(*c, reply, false) {
			c.policyDrops = false
		}
	}
}
