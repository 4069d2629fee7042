// Command pauth reports whether a forked process can use a signed address after its keys have changed, as they do in a restore.
package main

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/pauth"
)

// forkSigner forks a process that signs an address, resets its keys, and exits with 0 if the address is still valid.
func forkSigner() (pid int)

// survives tries several times, because a signature has so few bits that it can match by chance.
func survives() bool {
	for range 16 {
		var status unix.WaitStatus
		if _, err := unix.Wait4(forkSigner(), &status, 0, nil); err != nil {
			panic(err)
		}
		if status != 0 {
			return false
		}
	}
	return true
}

func main() {
	plain, without := survives(), false
	err := pauth.Without(func() error { without = survives(); return nil })
	fmt.Printf("plain=%t without=%t unavoidable=%t err=%v\n", plain, without, pauth.Unavoidable(), err)
}
