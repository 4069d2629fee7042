//go:build !linux

package socket

import "net"

func cork(net.Conn) (uncork func()) { return func() {} }
