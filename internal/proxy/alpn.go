package proxy

import (
	"crypto/tls"
	"slices"
)

// withHTTP1ForPython returns a configuration that does not negotiate HTTP/2 with the HTTP clients of the Python SDK. They return flow-control
// window only as the program reads, so unread responses would block all other calls to a sandbox. One is enough with httpx, which gives each
// stream the window of the whole connection. Three are enough with pyqwest, which has 2 MiB per stream and 5 MiB per connection.
//
// pyqwest gets HTTP/2 for a foreign host, such as the API's, because it then repeats the requests that a stopping server refuses.
func (ru rules) withHTTP1ForPython(config *tls.Config, foreign func(host string) bool) *tls.Config {
	if config == nil {
		return nil
	}
	http1, both := config.Clone(), config.Clone()
	http1.NextProtos = []string{"http/1.1"}
	both.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		name := hello.ServerName
		if isPython(hello) || isRustls(hello) && !ru.namesUserPort(name) && (foreign == nil || !foreign(name)) {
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

// isRustls reports whether a client accepts HTTP/1.1 and offers the default cipher suites of rustls, as pyqwest does.
func isRustls(hello *tls.ClientHelloInfo) bool {
	defaults := []uint16{
		tls.TLS_AES_256_GCM_SHA384, tls.TLS_AES_128_GCM_SHA256, tls.TLS_CHACHA20_POLY1305_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
		tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	}
	return slices.Contains(hello.SupportedProtos, "http/1.1") &&
		len(hello.CipherSuites) >= len(defaults) && slices.Equal(hello.CipherSuites[:len(defaults)], defaults)
}

// namesUserPort reports whether a host name selects a sandbox's port other than the guest agent's. Its clients are not the SDK.
func (ru rules) namesUserPort(name string) bool {
	t, ok, _ := ru.fromLabel(hostname(name), "") // an invalid name selects no port
	return ok && t.port != GuestAgentPort
}
