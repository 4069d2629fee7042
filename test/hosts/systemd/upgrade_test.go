package systemd_test

import (
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestRolloutOfUnits upgrades launched hosts whose daemons run under systemd, after a binary that hangs and one that crashes.
func TestRolloutOfUnits(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	hangs, _ := harness.Variant(t, lab.Share(), "a", harness.UnitHangs())
	crashes, _ := harness.Variant(t, lab.Share(), "b", harness.NodeCrashes())
	good, next := harness.Variant(t, lab.Share(), "c")
	launch := "cloister launch --detach --servers 1 --token abcdefghijklmnopqrstuvwxyz" + light(lab, asFlag)
	srv.ok(launch+" --id 1", "enabled cloister.service")
	n1.ok(launch+" --id 2 "+srv.Addr.String(), "enabled cloister.service")
	srv.await("cloister node ls", `n1\s+ready`)
	own := srv.ok("cloister node cordon n1 >/dev/null; cloister sandbox create --timeout 1h; cloister node uncordon n1 >/dev/null")
	other := srv.ok("cloister node cordon srv >/dev/null; cloister sandbox create --timeout 1h")

	srv.fails("cloister upgrade --yes --health-timeout 10s --to "+hangs, "stopped at server srv: rolled back", "was not ready within 10s")
	srv.fails("cloister upgrade --to "+crashes, "pass --yes")
	srv.fails("cloister upgrade --yes --to "+crashes, "stopped at server srv: rolled back", "did not become healthy: create scratc")
	srv.unit("active enabled")
	srv.ok("cmp /usr/local/bin/cloister " + lab.Share() + "/cloister")

	n1.Write("/root/control", "Package: cloister-test\nVersion: 1\nArchitecture: all\nMaintainer: Test <test@example.com>\nDescription: test\n")
	n1.ok("install -D control deb/DEBIAN/control; install -D /usr/local/bin/cloister deb/usr/local/bin/cloister; dpkg-deb -Znone --build deb test.deb; dpkg -i test.deb")
	srv.fails("cloister upgrade --dry-run --to "+good, "skipped: dpkg owns /usr/local/bin/cloister")
	n1.ok("dpkg --purge cloister-test; install -D deb/usr/local/bin/cloister /usr/local/bin/cloister")

	srv.ok("cloister node cordon n1 --reason repairs; cloister upgrade --yes --to "+good, "srv healthy with "+next, "n1 healthy with "+next)
	srv.ok("cloister node ls -o json", `"cordon_reason": "repairs"`)
	for _, h := range []host{srv, n1} {
		h.unit("active enabled")
		h.ok("cmp /usr/local/bin/cloister " + good + "; test \"$(ls -A /usr/local/bin)\" = cloister")
	}
	for _, id := range []string{own, other} {
		srv.ok("cloister sandbox exec "+id+" -- uname", "Linux")
	}
}

// TestInstallRollsBackUnits upgrades installed hosts from the server, on which the operator has already replaced the binary.
func TestInstallRollsBackUnits(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	hangs, _ := harness.Variant(t, lab.Share(), "a", harness.UnitHangs())
	crashes, _ := harness.Variant(t, lab.Share(), "b", harness.NodeCrashes())
	good, next := harness.Variant(t, lab.Share(), "c")
	srv.Write("/root/hosts.ini", inventory(srv, "", n1))
	srv.Write("/root/all.yaml", light(lab, asYAML))
	srv.ok(install+" --config all.yaml", "The cluster is ready")
	id := srv.ok("cloister sandbox create --timeout 1h")
	replace := func(binary string) string { return "install " + binary + " /usr/local/bin/cloister; " }
	unchanged := "cmp /usr/local/bin/cloister " + lab.Share() + "/cloister"

	srv.fails(replace(hangs)+install+" --health-timeout 10s", "n1 node failed not changed", "stopped at server srv: rolled back", "was not ready within 10s")
	srv.ok(unchanged)
	srv.Write("/root/all.yaml", light(lab, asYAML)+"max-sandboxes: 77\n")
	srv.fails(replace(crashes)+install+" --config all.yaml", "srv server done", "stopped at node n1: rolled back", "did not become healthy: create scratc")
	n1.unit("active enabled")
	n1.ok(unchanged + "; ! grep max-sandboxes /etc/cloister.yaml")

	// The node finishes its upgrade although the command is killed.
	srv.ok(replace(good) + install + " 2>log & until grep -q '^n1 *restarting' log; do kill -0 $!; sleep 0.02; done; kill -9 $!")
	srv.ok(install, "n1 node unchanged", "The cluster is ready")
	srv.await("cloister node ls", `n1\s+ready`)
	n1.ok("cloister status -o json; grep max-sandboxes /etc/cloister.yaml", next)
	srv.ok("cloister sandbox exec "+id+" -- uname", "Linux")
}

func TestInstallBacksUpBeforeUpgrade(t *testing.T) {
	lab := harness.NewLab(t)
	srv := newHost(t, lab, "srv")
	second, _ := harness.Variant(t, lab.Share(), "a")
	const args = " install --mode all-in-one --yes --config all.yaml"
	srv.Write("/root/all.yaml", light(lab, asYAML)+"backup-to: /srv/backups\nbackup-interval: 0s\n")
	srv.Write("/etc/default/cloister", asVariable("backup-passphrase", "correct-horse-battery"))
	first := lab.Share() + "/cloister"
	srv.ok(first + args)
	srv.lacks("/srv/backups/*")

	srv.ok(second+args, "backed up to /srv/backups/cloister-")
	srv.ok("cloister backup verify /srv/backups/cloister-*")

	srv.fails("rm -r /srv/backups; touch /srv/backups; "+first+args, "not changed, because the backup failed", "--no-backup")
	srv.ok("cmp /usr/local/bin/cloister " + second)
	srv.ok(first + args + " --no-backup; cmp /usr/local/bin/cloister " + first)
}
