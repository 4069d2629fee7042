package systemd_test

import (
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestInstallSurvivesFailures installs settings with which the daemons do not start, and then installs while nodes are dead.
func TestInstallSurvivesFailures(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1, stray := newHost(t, lab, "srv"), newHost(t, lab, "n1"), newHost(t, lab, "stray")
	srv.Write("/root/hosts.ini", inventory(srv, "", n1))
	srv.Write("/root/all.yaml", light(lab, asYAML))
	srv.ok(install+" --config all.yaml", "The cluster is ready")
	id := srv.ok("cloister sandbox create --timeout 1h")

	srv.Write("/root/port.yaml", light(lab, asYAML)+"metrics-addr: 127.0.0.1:22\n")
	for _, h := range []host{srv, n1} {
		h.ok("cp /etc/cloister.yaml before.yaml")
		srv.fails(install+" --config port.yaml --ignore 'address metrics-addr' --limit "+h.Name, "failed restored the previous settings", "address already in use")
		h.ok("cmp /etc/cloister.yaml before.yaml")
		h.unit("active enabled")
		srv.await("cloister sandbox exec "+id+" -- uname", "Linux")
	}
	srv.ok(install+" --dry-run", "srv server nothing is missing", "n1 node nothing is missing")

	const invocation = "systemctl show --value -p InvocationID cloister"
	before := srv.ok(invocation)
	srv.Write("/root/more.yaml", light(lab, asYAML)+"max-sandboxes: 77\n")
	srv.ok(install+" --config more.yaml", "reloading", "The cluster is ready")
	srv.ok(invocation, before) // a restart would end the open commands
	srv.ok(install+" --dry-run", "srv server nothing is missing", "n1 node nothing is missing")

	token := tokenFlag.FindStringSubmatch(srv.ok("cloister token create"))[1]
	stray.ok("cloister join " + srv.Addr.String() + " --detach --token " + token + light(lab, asFlag))
	stray.PowerOff()
	const untested = " not tested: it is not connected to the server"
	srv.await("cloister node ls", `stray\s+down`)
	srv.ok(install, "warn node stray"+untested, "ok node n1", "The cluster is ready")
	n1.PowerOff()
	srv.await("cloister node ls", `n1\s+down`)
	srv.fails(install, "fail node n1"+untested, "no node is connected")
}
