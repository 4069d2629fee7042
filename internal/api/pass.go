package api

import (
	"fmt"

	"github.com/cloister-dev/cloister/internal/api/exchange"
	"github.com/cloister-dev/cloister/internal/member"
	"github.com/cloister-dev/cloister/internal/sandbox"
)

// byCredential says who is calling by the credential of a virtual machine, which is no key and has no role.
func (op *operation) byCredential(secret string) error {
	p, err := op.edge.server.VMs.Opened(secret)
	if err != nil {
		return fmt.Errorf("%w: %w", exchange.ErrUnauthenticated, err)
	}
	op.pass = &p
	return op.identify(member.Key{ID: string(p.VM.ID) + "/" + p.Credential.Name, Name: p.Credential.Name, Project: p.VM.Project, Role: sandbox.KeyNone, ExpiresAt: p.Credential.ExpiresAt})
}

// checkPass refuses what the credential of a virtual machine does not open: all but the description, the console, the screen and the SSH server of that one.
func (op *operation) checkPass() error {
	v, r := op.pass.VM, op.request
	opens := false
	switch op.pattern {
	case "GET /v1/vms/{id}", "GET /v1/vms/{id}/screenshot", "GET /v1/vms/{id}/console", "GET /v1/vms/{id}/screen", "POST /v1/vms/{id}/tickets":
		opens = true
	case "GET /v1/vms/{id}/ports/{port}":
		opens = r.PathValue("port") == "22"
	}
	if id := r.PathValue("id"); !opens || id != v.Name && id != string(v.ID) {
		return sandbox.Deniedf("this is a credential of virtual machine %s, and opens its console and SSH alone", v.Name)
	}
	return nil
}
