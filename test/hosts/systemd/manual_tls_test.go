package systemd_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/acme/acmetest"
)

const (
	apiName     = "api.sandbox.example.org"
	tlsDir      = "/var/lib/cloister/tls/"
	systemTrust = "/etc/ssl/certs/ca-certificates.crt"
)

// copyFile copies a file of the test host, or from Host.Path, into a directory of this host.
func (h host) copyFile(from, dir string) {
	h.t.Helper()
	content, err := os.ReadFile(from)
	if err != nil {
		h.t.Fatal(err)
	}
	to := filepath.Join(dir, filepath.Base(from))
	h.ok("mkdir -p " + dir)
	h.Write(to, string(content))
	h.ok("chown ada " + to)
}

func (m *manual) tls(t *testing.T) {
	const page = "tls-and-dns"
	hosts := manualHosts(t, "server", "edge", "client")
	server, edge, client := hosts[0], hosts[1], hosts[2]
	for _, h := range hosts {
		h.ok(installBinary)
	}
	server.ok("mkdir -p /usr/local/share/ca-certificates; cloister up --detach")
	m.find(t, page, "cloister env").rest(server, "ok")
	m.find(t, page, "cert trust").then("curl --silent https://api.cloister.localhost:3002/health | grep -x ok").rest(server)

	server.Write("/etc/cloister.yaml", m.find(t, page, "# /etc/cloister.yaml").text)
	m.find(t, page, "cloister down\nsudo cloister up --detach\n").rest(server, "Cloister is ready")
	client.resolve("192.0.2.1", apiName+" api.192-0-2-1.sslip.io")
	client.copyFile(server.Path(tlsDir+"ca.pem"), "/home/ada")
	client.copyFile(server.Path(tlsDir+"bundle.pem"), "/home/ada")
	m.values["KEY"] = server.ok("cat /var/lib/cloister/admin.key")
	m.find(t, page, "export E2B_DOMAIN").then("cloister node ls").rest(client, "server ready")
	m.find(t, page, "--cacert").rest(client, "ok")

	server.ok("rm /etc/cloister.yaml")
	m.find(t, page, "sslip.io").rest(server, "Cloister is ready")
	client.copyFile(server.Path(tlsDir+"ca.pem"), "/home/ada")
	client.ok("curl --fail --cacert /home/ada/ca.pem https://api.192-0-2-1.sslip.io/health")
	resolver := m.find(t, page, "resolvectl")
	resolver.omit(t, "resolvectl dns")
	resolver.omit(t, "resolvectl domain")

	m.find(t, page, "cert --domain").rest(server, "server.pem", "server-key.pem")
	edge.copyFile(server.Path(tlsDir+"server.pem"), "/home/ada")
	edge.copyFile(server.Path(tlsDir+"server-key.pem"), "/home/ada")
	edge.ok("cloister join 192.0.2.1 --role proxy --no-start --token " + tokenFlag.FindStringSubmatch(server.ok("cloister token create --role proxy"))[1])
	m.find(t, page, "cloister proxy").rest(edge, "edge is ready")
	server.ok("cloister down; cloister up --detach --api-addr 0.0.0.0:443 --domain sandbox.example.org")
	client.copyFile(server.Path(tlsDir+"ca.pem"), "/home/ada")
	client.ok("cat /home/ada/ca.pem >> " + systemTrust)
	client.await("curl --silent --resolve 1-a.sandbox.example.org:443:192.0.2.2 https://1-a.sandbox.example.org/", "sandbox")
	m.login(t, server, client)
}

// login signs in with the CLI for Linux, which has the same client commands as those for macOS and Windows.
func (m *manual) login(t *testing.T, server, client host) {
	t.Helper()
	const password = "correct horse battery"
	invitation := regexp.MustCompile(`#ada:(\S+)`).FindStringSubmatch(server.ok("cloister user create ada --role admin"))[1]
	client.ok(`curl --fail-with-body --json '{"name": "ada", "invitation": "` + invitation + `", "password": "` + password + `"}' https://` + apiName + "/v1/password")
	m.find(t, "install", "cloister login").after("exec <<<$'ada\\n"+password+"'").then("cloister node ls").rest(client, "signed in as ada", "server ready")
}

// publicCertificate obtains a certificate from a CA on a second host, through Cloister's own DNS server.
func (m *manual) publicCertificate(t *testing.T) {
	const page = "tls-and-dns"
	hosts := manualHosts(t, "server", "ca")
	server, ca := hosts[0], hosts[1]
	pebble, caFile := acmetest.Pebble(t, "192.0.2.2:443", "192.0.2.1:53", 24*time.Hour)
	files, _ := filepath.Glob(filepath.Join(filepath.Dir(caFile), "*"))
	for _, file := range files {
		ca.copyFile(file, filepath.Dir(file))
	}
	ca.ok("systemd-run env " + strings.Join(pebble, " "))
	server.copyFile(caFile, "/etc/pebble")
	server.await("curl --fail --cacert /etc/pebble/cert.pem https://192.0.2.2/dir", "newOrder")

	server.ok(installBinary + "; cloister up --detach")
	server.resolve("192.0.2.1", apiName)
	server.Write("/etc/cloister.yaml", m.find(t, page, "# /etc/cloister.yaml").text+m.find(t, page, "acme: true").text+
		"dns-addr: 192.0.2.1:53\nacme-directory: https://192.0.2.2/dir\nacme-ca-file: /etc/pebble/cert.pem\n")
	server.ok("cloister down; cloister resume")
	server.await("cloister logs", "public certificate loaded")
	// Pebble generates its CA at each start, so the host trusts the issuer that the server sends.
	server.ok("openssl s_client -showcerts -connect "+apiName+":443 </dev/null 2>/dev/null | awk '/BEGIN CERT/ { n++ } n == 2' | openssl x509 -subject | tee -a "+systemTrust, "Pebble")
	m.find(t, page, "cert ls").rest(server, "acme", "*.sandbox.example.org", "ok")
}
