// Command cloister-sshd serves one SSH connection inside a sandbox. The cloister binary embeds it, and copies it into a sandbox on first
// use.
//
//go:debug decoratemappings=0
//go:debug containermaxprocs=0
//go:debug updatemaxprocs=0
//go:debug multipathtcp=0
package main

import (
	"os"

	"github.com/cloister-dev/cloister/internal/guest/sshd"
)

func main() { os.Exit(sshd.Main()) }
