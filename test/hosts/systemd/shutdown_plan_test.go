package systemd_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// serviceHost returns a single host whose daemon runs as a service, with more settings.
func serviceHost(t *testing.T, settings string) host {
	t.Helper()
	lab := harness.NewLab(t)
	h := newHost(t, lab, "single")
	h.Write("/etc/cloister.yaml", light(lab, asYAML)+"try-sandbox: false\n"+settings)
	if strings.Contains(settings, "storage: image") {
		h.ok("umount /usr/sbin/mkfs.xfs")
	}
	h.ok("cloister up --service")
	return h
}

// TestRebootOnAFullDisk has room for the memory of two of three sandboxes, and only within the reserve.
func TestRebootOnAFullDisk(t *testing.T) {
	h := serviceHost(t, "storage: image\nstorage-size: 2GiB\nreserved-disk: 256MiB\nsandbox-disk: 64MiB\n")
	var ids []string
	for _, mib := range []int{90, 90, 160} {
		ids = append(ids, h.startWork(""))
		h.ok(fmt.Sprintf("cloister sandbox exec %s 'dd if=/dev/urandom of=/dev/shm/fill bs=1M count=%d'", ids[len(ids)-1], mib))
	}
	leaveFree := func(mib int) {
		h.ok(fmt.Sprintf("cd /var/lib/cloister/node; : >fill; fallocate -l $(($(df --output=avail -m . | tail -1) - %d))M fill", mib))
	}
	leaveFree(340)
	before := h.ok("cloister doctor || :")
	h.Shutdown("reboot")
	h.Boot()
	h.awaitWork(ids[0])
	h.awaitWork(ids[1])
	h.await("cloister sandbox show "+ids[2], `(?s)state\s+running.*disk space`)
	h.ok("cloister sandbox exec "+ids[2]+" 'cat /tmp/file'", "kept")
	h.contains("doctor", before, []string{"warn shutdown", "1 of 3"})
	h.await("cloister sandbox create", `\w`) // the reserve is free again

	leaveFree(100)
	h.ok("systemctl restart cloister; cloister doctor || :", "less than reserved-disk")
	h.fails("cloister sandbox create", "reserved-disk")
}

func TestRebootDuringBuilds(t *testing.T) {
	h := serviceHost(t, "shutdown-deadline: 20s\n")
	h.ok("echo GOMAXPROCS=4 >/etc/default/cloister; systemctl restart cloister")
	id := h.startWork("")
	h.ok(`for n in 1 2 3 4; do mkdir $n; printf "FROM base\nRUN echo step-\$((40+2)); sleep 60$n\n" >$n/Dockerfile
		cloister template build $n --name slow$n --from-template base --bare >$n.log 2>&1 & done`)
	h.await("cat ?.log", `(?s)(step-42.*){4}`)
	h.Shutdown("reboot")
	h.Boot()
	h.awaitWork(id)
}

// TestStopBeforeReboot stops the daemon while the host still runs: by hand, and as the kubelet does during its inhibitor lock.
func TestStopBeforeReboot(t *testing.T) {
	h := serviceHost(t, "")
	id := h.startWork("")
	h.ok(`printf '[Login]\nInhibitDelayMaxSec=600\n' >/etc/systemd/logind.conf; systemctl unmask systemd-logind; systemctl start systemd-logind
		systemd-run --unit kubelet systemd-inhibit --what shutdown --mode delay sleep 600`)
	h.await("systemd-inhibit --list", "sleep 600")
	h.ok("systemctl reboot; systemctl stop cloister")
	h.Shutdown("stop kubelet")
	h.Boot()
	h.awaitWork(id)

	h.fails("cloister down 2>&1 | grep warning")
	h.ok("cloister up --detach --no-service")
	h.await("systemctl list-units --all 'cloister-stopped*'", "0 loaded units")
	h.fails("cloister doctor | grep 'warn *shutdown'")
	h.ok("cloister down; cloister down --save", "saved 1 sandbox")
	h.Shutdown("reboot")
	h.Boot()
	h.ok("cloister up --detach")
	h.awaitWork(id)

	h.ok("cloister down")
	h.Shutdown("reboot")
	h.Boot()
	h.ok("cloister up --detach")
	h.awaitWork(id)

	h.ok("cloister down; systemctl stop 'cloister-stopped-*'")
	h.Shutdown("reboot")
	h.Boot()
	h.ok("cd /proc/sys/kernel/random; cat uuid >/run/boot_id; mount --bind /run/boot_id boot_id") // the test hosts share a kernel
	h.ok("cloister up --detach; cloister sandbox show "+id, "restarted while the daemon was stopped")
}

// TestRebootWithoutAService starts the daemon in a scope, as a login session does: detached and reloaded, and then in the foreground.
// It ends with a reset after the loss of the data.
func TestRebootWithoutAService(t *testing.T) {
	lab := harness.NewLab(t)
	h := newHost(t, lab, "laptop")
	up := "systemd-run --scope cloister up --try-sandbox=false" + light(lab, asFlag)
	h.ok(up + " --detach")
	id := h.startWork("")
	h.ok(up+" --detach --replace --reload", "reloaded")
	for range 2 {
		h.Shutdown("reboot")
		h.Boot()
		h.fails("cloister status") // nothing has started it
		h.ok(up + " >log 2>&1 &")
		h.awaitWork(id)
	}
	h.ok("cloister down")
	h.await("systemctl list-units --all 'cloister-shutdown*'", "0 loaded units")

	h.ok("rm -r /var/lib/cloister/*; mkdir aside; mv /run/cloister-node-* aside") // 0.6 writes no such file
	h.fails("cloister reset --yes --force", "its guests may still run")
	h.ok("mv aside/* /run; cloister reset --yes --force", "nothing of Cloister is left")
	h.fails("nft list tables | grep cloister")
	h.await("systemctl list-units --all 'cloister*'", "0 loaded units")
}

// TestStartUpdatesUnit covers each way to upgrade, because all end with a start of the new binary.
func TestStartUpdatesUnit(t *testing.T) {
	h := serviceHost(t, "")
	const restart = " /etc/systemd/system/cloister.service; systemctl daemon-reload; systemctl restart cloister; "
	const asReleased = "sed -i -e 's/^After=.*/After=network-online.target/'"
	h.ok(asReleased+restart+"systemctl show -p After cloister", "remote-fs.target")
	h.ok(asReleased+" -e s/RestartSec=2/RestartSec=3/"+restart+"systemctl cat cloister; cloister doctor || :", "RestartSec=3", "add After=remote-fs.target")
}
