package auth

import "strings"

// TrustInstructions returns instructions for making clients trust the CA certificate at caPath.
func TrustInstructions(caPath string) string {
	const text = `Clients must trust this cluster's certificate authority once:

  Debian, Ubuntu     sudo cp {ca} /usr/local/share/ca-certificates/cloister.crt && sudo update-ca-certificates
  Fedora, RHEL       sudo cp {ca} /etc/pki/ca-trust/source/anchors/cloister.pem && sudo update-ca-trust
  macOS              sudo security add-trusted-cert -d -r trustRoot -k /Library/Keychains/System.keychain {ca}
  Windows            certutil -addstore Root ca.pem
  Node.js (E2B SDK)  export NODE_EXTRA_CA_CERTS={ca}
  Python, cloister   export SSL_CERT_FILE={ca}
  Command line       curl --cacert {ca} ...

Set the variables on every client. On macOS and Windows, the Python SDK also needs the CA in the system's store. SSL_CERT_FILE
replaces Python's bundle. To also trust the public CAs, append the certificate to a copy of that bundle and point the variable at the copy.
Copy only the certificate to clients. Never copy its key, ca-key.pem: anyone who has it can impersonate a server to them.
`
	return strings.ReplaceAll(text, "{ca}", Quote(caPath))
}

// Quote quotes text as one word for a POSIX shell.
func Quote(text string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/._-:"
	if text != "" && strings.Trim(text, plain) == "" {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
