// Command peer is a server and a client that depend on half-close.
//
//	peer serve NETWORK ADDRESS         prints "ready", and returns each connection's input after its end
//	peer call NETWORK ADDRESS [SOCKS]  sends standard input, and prints the response
package main

import (
	"fmt"
	"io"
	"log"
	"net"
	"os"

	"golang.org/x/net/proxy"
)

func main() {
	run := call
	if os.Args[1] == "serve" {
		run = serve
	}
	if err := run(os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

func serve(network, address string) error {
	ln, err := net.Listen(network, address)
	if err != nil {
		return err
	}
	fmt.Println("ready")
	for {
		c, err := ln.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer c.Close()
			if input, err := io.ReadAll(c); err == nil {
				_, _ = c.Write(input)
			}
		}()
	}
}

func call(network, address string) (err error) {
	var dialer proxy.Dialer = proxy.Direct
	if len(os.Args) > 4 {
		if dialer, err = proxy.SOCKS5("tcp", os.Args[4], nil, nil); err != nil {
			return err
		}
	}
	c, err := dialer.Dial(network, address)
	if err != nil {
		return err
	}
	if _, err := io.Copy(c, os.Stdin); err != nil {
		return err
	}
	if err := c.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
		return err
	}
	_, err = io.Copy(os.Stdout, c)
	return err
}
