package jail

import "fmt"

// InNetworkOf calls do in the network namespace of a process. The sockets that it makes stay there.
func InNetworkOf(pid int, do func() error) error {
	return onOwnThread(func() error {
		s := Spec{NetNS: fmt.Sprintf("/proc/%d/ns/net", pid)}
		if err := s.enterNetwork(); err != nil {
			return err
		}
		return do()
	})
}
