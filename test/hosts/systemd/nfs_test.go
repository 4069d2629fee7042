package systemd_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestInstallRunsNFSServer has install set up nfs_server_enable with the real packages. Whether a node can mount the export depends
// on the kernel, and install has to report exactly that. TestInstallUnderSystemd mounts it in a VM.
func TestInstallRunsNFSServer(t *testing.T) {
	lab := harness.NewLab(t)
	srv, n1 := newHost(t, lab, "srv"), newHost(t, lab, "n1")
	download := exec.CommandContext(t.Context(), "sh", "-ec", `mkdir -p "$0/partial"
		apt-get -qq install --download-only --no-install-recommends -o Debug::NoLocking=1 -o APT::Sandbox::User=root -o Dir::Cache::archives="$0" nfs-common nfs-ganesha nfs-ganesha-vfs`,
		lab.Share()+"/debs")
	if out, err := download.CombinedOutput(); err != nil {
		t.Fatalf("download packages: %v: %s", err, out)
	}
	srv.Write("/root/hosts.ini", inventory(srv, "", n1))
	srv.Write("/root/vars.yml", "nfs_server_enable: true\n")
	srv.Write("/root/all.yaml", light(lab, asYAML))
	for _, h := range []host{srv, n1} {
		h.ok("dpkg --purge --force-depends nfs-common nfs-ganesha nfs-ganesha-vfs 2>/dev/null; cp -r " + lab.Share() + "/debs/. /var/cache/apt/archives/")
	}
	srv.fails(install+" --config all.yaml --offline --dry-run", "the storage classes need nfs-common")
	srv.Write("/root/open.yaml", light(lab, asYAML)+"network-deny: [192.168.0.0/16]\n")
	srv.fails(install+" --config open.yaml --dry-run", "sandboxes can reach the NFS server")

	checks, _ := srv.Sh("cloister doctor -i hosts.ini")
	out, code := srv.Sh(install + " --config all.yaml")
	srv.contains(install, out, []string{"packages (nfs-ganesha, nfs-ganesha-vfs), nfs", "packages (nfs-common)", "storage class nfs-server"})
	if _, created := srv.Sh("cloister volume create v"); (code == 0) != (created == 0) || (code == 0) != strings.Contains(out, "The cluster is ready") {
		t.Errorf("install exited with %d and volume create with %d:\n%s", code, created, out)
	}
	if strings.Contains(out, "No such device") != strings.Contains(checks, "the kernel has no nfs module: this node cannot") {
		t.Errorf("doctor disagrees with install about the kernel:\n%s\n%s", checks, out)
	}
	n1.ok("test -x /sbin/mount.nfs")
	srv.ok("cloister storage-class ls -o json", `"server": "`+srv.Addr.String()+`"`)
	srv.ok("cat /etc/systemd/system/cloister-nfs.service", "--clients="+srv.Addr.String()+","+n1.Addr.String())
	srv.ok(install+" --dry-run", "srv server nothing is missing", "n1 node nothing is missing")

	srv.Reboot()
	srv.await("systemctl is-active cloister-nfs", "^active")
	n1.ok("exec 3<>/dev/tcp/" + srv.Addr.String() + "/2049")
	srv.ok("cloister reset -i hosts.ini --yes --force", "nothing of Cloister is left")
	srv.fails("systemctl is-active cloister-nfs || test -e /var/lib/cloister-nfs")
}
