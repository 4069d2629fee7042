package jail

import (
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/lib/confine"
)

// InNetworkOf calls do in the network namespace of a process. Sockets that do creates stay in that namespace.
func InNetworkOf(pid int, do func() error) error {
	return InNetwork(fmt.Sprintf("/proc/%d/ns/net", pid), do)
}

// InNetwork is InNetworkOf for the namespace at a path.
func InNetwork(path string, do func() error) error {
	return onOwnThread(func() error {
		s := Spec{NetNS: path}
		if err := s.enterNetwork(); err != nil {
			return err
		}
		return do()
	})
}

// allowPing applies Spec.Ping to the network namespace of the calling thread.
func (s *Spec) allowPing() error {
	if !s.Ping {
		return nil
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ping_group_range", fmt.Appendf(nil, "%d %[1]d", confine.QEMUUser), 0); err != nil {
		return fmt.Errorf("allow ICMP echo sockets: %w", err)
	}
	return nil
}
