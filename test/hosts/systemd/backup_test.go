package systemd_test

import (
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// backUpAndRestore runs the guide on a host with a running unit and a sandbox.
func (m *manual) backUpAndRestore(t *testing.T, h host, sandbox string) {
	t.Helper()
	const page = "back-up-and-restore"
	h.ok("umask 077; mkdir -p /mnt /etc/cloister; echo correct horse battery > /etc/cloister/backup-passphrase")
	h.Write("/etc/cloister.yaml", m.find(t, page, "backup-to:").text)
	h.ok("systemctl restart cloister")
	h.await("cloister backup ls", "scheduled")
	m.find(t, page, "backup create").rest(h, "created /mnt/backups/")
	m.find(t, page, "backup verify").rest(h, "can be restored")
	m.find(t, page, "backup ls").rest(h, "manual")
	h.ok("cloister sandbox exec "+sandbox+" -- uname", "Linux")
	key := h.ok("cat /var/lib/cloister/admin.key; cloister down --purge --yes 2>/dev/null")
	m.find(t, page, "restore /mnt").rest(h, "Cloister is ready")
	h.unit("active enabled")
	m.find(t, page, "restore status").rest(h)
	m.find(t, page, "restore finish").rest(h, "finished")
	m.find(t, page, "key ls").rest(h, "ready", "admin")
	h.ok("cloister sandbox create --api-url http://127.0.0.1:3000 --api-key " + key)
	h.ok("rm /etc/cloister.yaml")
}

// TestRestoreOnANewHost replaces the server of an installed cluster with an empty host at another address. One node is lost
// with the server.
func TestRestoreOnANewHost(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1, lost := newHost(t, lab, "srv"), newHost(t, lab, "n1"), newHost(t, lab, "lost")
	srv.Write("/root/hosts.ini", inventory(srv, "ip="+srv.Addr.String(), n1, lost))
	srv.Write("/root/all.yaml", light(lab, asYAML)+"backup-to: "+lab.Share()+"/backups\nbackup-passphrase-file: /etc/passphrase\n")
	srv.ok("umask 077; echo correct horse battery > /etc/passphrase")
	srv.ok(install+" --config all.yaml", "The cluster is ready")
	id := srv.ok("cloister sandbox create --timeout 1h --metadata cloister.dev/node-selector=cloister.dev/hostname=n1")
	srv.ok("cloister backup create")
	lost.PowerOff()
	srv.PowerOff()

	next := newHost(t, lab, "next")
	next.ok("CLOISTER_BACKUP_PASSPHRASE='correct horse battery' cloister restore "+lab.Share()+"/backups", "/etc/cloister.yaml, /etc/passphrase", "server is ready")
	next.Write("/root/hosts.ini", inventory(next, "ip="+next.Addr.String(), n1))
	next.unit("active enabled")
	next.ok(install+" --limit next,n1", "n1 node server-address", "warn node lost it has not reconnected since the restore", "The cluster is ready")
	next.unit("active enabled")
	next.Write("/root/stale.ini", inventory(next, "ip="+next.Addr.String(), n1, lost))
	next.fails("cloister install -i stale.ini", "fail node lost")
	next.ok(install, "lost node removed", "The cluster is ready")
	next.ok("cloister sandbox exec "+id+" -- uname", "Linux")
	next.ok("cloister restore finish --yes; cloister backup create", "finished", "created")

	next.ok("cloister reset -i hosts.ini --yes --force", "nothing of Cloister is left")
	next.lacks("/etc/passphrase /etc/cloister* /var/lib/cloister /usr/local/bin/cloister")
}
