//go:build !linux

package socket

func peerClosed(uintptr) bool { return false }
