package vmm

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	// agentFile is the disk with the guest agent's binary, shared by all VMs on the node. identityFile has one VM's identity.
	agentFile, identityFile = "agent", "badge"
	// agentInJail and identityInJail are their paths in QEMU's jail.
	agentInJail, identityInJail = "/agent", "/badge"

	sectorBytes = 512
)

// agentDisk is the disk with this version's guest agent. Running VMs keep the disk that they started with.
type agentDisk struct {
	path    string
	program func() ([]byte, error)

	mu      sync.Mutex
	written bool
}

func newAgentDisk(dir string, program func() ([]byte, error)) *agentDisk {
	return &agentDisk{path: filepath.Join(dir, agentFile), program: program}
}

// write writes the disk once per process. After an error, such as a full disk, the next VM start retries.
func (d *agentDisk) write() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.written {
		return nil
	}
	raw, err := d.program()
	if err == nil {
		raw = append(raw, make([]byte, (sectorBytes-len(raw)%sectorBytes)%sectorBytes)...)
		err = durable.Write(d.path, raw, 0o444)
	}
	if err != nil {
		return fmt.Errorf("write the guest agent disk: %w", err)
	}
	d.written = true
	return nil
}

// writeIdentity writes the identity of a VM that is about to start, and returns its guest agent's token. The token is empty if the VM gets no
// agent. The caller holds opLock.
func (m *instance) writeIdentity() (token string, err error) {
	rec, _ := m.current()
	if token = rand.Text(); m.restoresMemory() {
		token = rec.AgentToken
	}
	if token == "" {
		return "", nil
	}
	if err := m.agent.write(); err != nil {
		return "", err
	}
	text, err := vmidentity.Identity{ID: string(m.id), Token: token, User: rec.User}.Text()
	if err != nil {
		return "", err
	}
	path := filepath.Join(m.dir, identityFile)
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	return token, errors.Join(durable.Write(path, text, 0o400), os.Chown(path, jail.Nobody, jail.Nobody))
}
