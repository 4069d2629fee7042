package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
)

// addresses lists the addresses of the interfaces, of the sandbox's two names, and of a socket to a peer.
func addresses(w http.ResponseWriter, r *http.Request) {
	all, _ := net.InterfaceAddrs()
	for _, a := range all {
		if ip := a.(*net.IPNet).IP; ip.IsGlobalUnicast() {
			fmt.Fprint(w, ip, " ")
		}
	}
	host, _ := os.Hostname()
	for _, name := range []string{host, host + ".default.cloister.internal"} {
		ip, _ := net.ResolveIPAddr("ip4", name)
		fmt.Fprint(w, ip, " ")
	}
	if c, err := net.Dial("udp4", r.FormValue("peer")+":9"); err == nil {
		fmt.Fprint(w, c.LocalAddr().(*net.UDPAddr).IP)
		_ = c.Close()
	}
}
