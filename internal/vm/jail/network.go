package jail

import "fmt"

// InNetworkOf calls do in the network namespace of a process. The sockets that it makes stay there.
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
