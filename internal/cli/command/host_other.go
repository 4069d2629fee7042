//go:build !linux

package command

// Only Linux hosts have a local daemon.

func mayOpenSocket(string) bool { return false }

// Node returns "".
func (*Target) Node() string { return "" }

func (*Target) startCommand() string { return "" }

func (*Target) awaitSocket() {}
