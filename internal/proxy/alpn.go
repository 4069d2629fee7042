package proxy

import (
	"crypto/tls"
	"slices"
)

// withHTTP1ForPython returns a configuration that does not negotiate HTTP/2 with Python's httpx. That client gives each stream the window of
// the whole connection, and returns it only as the program reads. One unread response would block all other calls to a sandbox.
func withHTTP1ForPython(config *tls.Config) *tls.Config {
	if config == nil {
		return nil
	}
	http1, both := config.Clone(), config.Clone()
	http1.NextProtos = []string{"http/1.1"}
	both.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if isPython(hello) {
			return http1, nil
		}
		return config, nil
	}
	return both
}

// isPython reports whether a client prefers HTTP/1.1 and orders its TLS 1.2 cipher suites as Python and OpenSSL do. Node.js also lists
// HTTP/1.1 first, but has its own order. Its SDK opens few connections, so it needs HTTP/2.
func isPython(hello *tls.ClientHelloInfo) bool {
	const tls13Prefix = 0x13
	first := slices.IndexFunc(hello.CipherSuites, func(suite uint16) bool { return suite>>8 != tls13Prefix })
	return slices.Index(hello.SupportedProtos, "http/1.1") == 0 &&
		first >= 0 && hello.CipherSuites[first] == tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
}
