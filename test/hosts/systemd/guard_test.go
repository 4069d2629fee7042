package systemd_test

import (
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestOperatorErrorsLoseNoData changes the range and the role under a sandbox, loses the data directory's disk, and restores a backup with volumes.
func TestOperatorErrorsLoseNoData(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "srv")
	const install = "cloister install --mode all-in-one --yes"
	h.Write("/root/all.yaml", light(lab, asYAML))
	h.Write("/root/range.yaml", light(lab, asYAML)+"network-range: 10.77.0.0/16\n")
	h.Write("/root/moved.yaml", light(lab, asYAML)+"data-dir: /srv/data\n")
	h.ok("ip route del default; "+install+" --config all.yaml; cloister token create", "join "+h.Addr.String()+":3003")
	h.ok("cloister volume create notes; echo kept > file; cloister volume cp file notes:/file; systemctl daemon-reload")
	h.ok("cloister project create other")
	other := h.ok("cloister sandbox create --project other --timeout 1h")
	h.Write("/root/hosts.ini", "srv ansible_connection=local\n[server]\nsrv\n[nodes]\nsrv\n")
	h.fails("cloister install -i hosts.ini --yes", "did you mean [node]?", "its node has sandboxes")
	h.fails("cloister reset -i hosts.ini --yes", "there are 1 sandboxes")
	h.fails(install+" --config range.yaml", "network-range cannot change while sandboxes run")
	h.ok("cloister sandbox kill --project other " + other)
	id := h.ok("cloister sandbox create --timeout 1h")

	h.fails(install+" --config moved.yaml", "this host's data is in /var/lib/cloister")
	h.Write("/root/port.yaml", light(lab, asYAML)+"metrics-addr: 127.0.0.1:22\n")
	h.fails(install+" --config port.yaml", "metrics-addr: 127.0.0.1:22 is in use")
	h.fails("cloister doctor --config port.yaml", "127.0.0.1:22 is in use")
	h.fails("cloister up --detach --replace --network-range 10.77.0.0/16", "excludes the running sandbox "+id)
	h.ok("cloister resume; cloister sandbox exec "+id+" -- uname; cloister sandbox pause "+id, "Linux")
	h.fails("cloister install -i hosts.ini --yes", "its node has sandboxes")
	h.fails("cloister install -i hosts.ini --yes --ignore 'node data'", "restarting", "no node is connected")
	h.ok(install+" --config range.yaml; cloister sandbox resume "+id+"; cloister sandbox exec "+id+" -- uname", "Linux")

	h.Write("/etc/default/cloister", "export CLOISTER_POOL_MIN=1\nCLOISTER_POOL_MAXX=2\n")
	h.ok("cloister doctor || :", "line 1: systemd ignores", "CLOISTER_POOL_MAXX is not a setting; did you mean pool-max?")

	h.ok("cloister down; cd /var/lib/cloister; tar -cf /root/backup.tar admin.key server node/volumes; mv $PWD /var/lib/unmounted")
	h.Reboot()
	h.await("journalctl --boot --unit cloister", "/var/lib/cloister has no data")
	h.fails("cloister status", "/var/lib/cloister has no data")
	h.fails("cloister resume", "/var/lib/cloister has no data")
	h.ok("cloister down; test ! -e /var/lib/cloister/server; mkdir -p /var/lib/cloister; tar -C /var/lib/cloister -xf backup.tar; cloister up --detach",
		"warning: /etc/default/cloister: line 1: systemd ignores")
	h.ok("cloister volume cp notes:/file -", "kept")

	const mine = "/var/lib/cloister/node/volumes/mine"
	h.ok("mkdir -p /mnt/nas " + mine + "; echo kept > /mnt/nas/file; mount --bind /mnt/nas " + mine)
	h.fails("cloister down --purge --force", "a file system is mounted at "+mine)
	h.ok("umount "+mine+"; cat /mnt/nas/file", "kept")
	h.ok("cloister down --purge --force; mkdir -p /var/lib/cloister; tar -C /var/lib/cloister -xf backup.tar admin.key server")
	h.ok(install, "a server's node from before a restore", "The cluster is ready")
}
