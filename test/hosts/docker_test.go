package hosts_test

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// dockerPackages are Docker and the libraries that a tiny tree lacks.
func dockerPackages() []string {
	return []string{
		"docker.io", "containerd", "runc", "iptables", "busybox-static", "libc6", "libip4tc2", "libip6tc2", "libxtables12", "libdevmapper1.02.1",
		"libsystemd0", "libudev1", "libselinux1", "libpcre2-8-0", "libseccomp2", "liblzma5", "liblz4-1", "libzstd1", "libgcrypt20",
		"libgpg-error0", "libcap2",
	}
}

// dockerTree returns a root file system with Docker's packages, and with /small.tar to import as an image.
func dockerTree(tb testing.TB) string {
	tb.Helper()
	tree := harness.TinyTree(tb, "grep", "mount", "setsid")
	const script = `tar -C "$0" -cf small.tar .; mv small.tar "$0"; mkdir -p "$0/usr/sbin"
		for name in iptables ip6tables; do ln -s xtables-nft-multi "$0/usr/sbin/$name"; done` // the default on Debian and Ubuntu
	addPackages(tb, tree, script, strings.Join(dockerPackages(), " "))
	return tree
}

// addPackages runs a script with the tree as $0, and then extracts Debian packages into the tree. The shell expands their list.
func addPackages(tb testing.TB, tree, script, packages string) {
	tb.Helper()
	cmd := exec.CommandContext(tb.Context(), "sh", "-ec", script+"\napt-get -qq -o APT::Sandbox::User=root download "+packages+`
		for d in *.deb; do dpkg-deb --fsys-tarfile $d | tar -x --keep-directory-symlink -C "$0"; done`, tree)
	cmd.Dir = tb.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		tb.Fatalf("add %s: %v: %s", packages, err, out)
	}
}

// cliHost is a daemon or a machine of a cluster.
type cliHost interface {
	CLI(ctx context.Context, args ...string) (string, int)
}

// asRoot runs a script in a sandbox, and returns its output.
func asRoot(tb testing.TB, d cliHost, id, script string) string {
	tb.Helper()
	out, code := d.CLI(tb.Context(), "sandbox", "exec", "--user", "root", id, "--", "bash", "-c", "export PATH=/usr/sbin:/usr/bin:/sbin:/bin\n"+script)
	if code != 0 {
		tb.Fatalf("%.200s: exit code %d: %s", script, code, out)
	}
	return out
}

const startDocker = `
exec 2>&1
busybox stat -f /sys/fs/cgroup >/dev/null # must not select v2
busybox mount -t tmpfs none /sys/fs/cgroup
tail -n +2 /proc/cgroups | while read name rest; do # as the package's init script does
  mkdir /sys/fs/cgroup/$name && busybox mount -t cgroup -o $name none /sys/fs/cgroup/$name
done
set -e
dockerd >/var/dockerd.log 2>&1 &
until docker info >/dev/null 2>&1; do kill -0 $! || { tail -n 5 /var/dockerd.log; exit 1; }; sleep 0.2; done
docker import /small.tar small >/dev/null
printf 'FROM small\nCOPY busybox /bin/\nRUN echo built > /page\n' > /bin/Dockerfile
docker build -q -t site -f /bin/Dockerfile /bin >/dev/null
docker network create net >/dev/null
docker run -d --name web --network net -p 8080:80 site /bin/busybox httpd -f -p 80 -h / >/dev/null
`

// useDocker prints the page of a container as the sandbox and as another container see it.
const useDocker = `
ask() { echo "exec 3<>/dev/tcp/$1; printf 'GET /page HTTP/1.0\r\n\r\n' >&3; tail -n 1 <&3"; }
until bash -c "$(ask 127.0.0.1/8080)" 2>/dev/null; do sleep 0.2; done
docker run --rm --network net small bash -c "$(ask web/80)" 2>&1
`

// TestDocker builds an image and runs containers that open a port and find each other by name, before and after a pause. It mounts cgroup v1,
// as existing start commands do.
func TestDocker(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	d := harness.Start(t, "--pool-min", "0", "--pool-max", "0", "--sandbox-memory", "1GiB", "--base-sources", "dir:"+dockerTree(t))
	s := create(t, d)
	root := func(script string) string {
		t.Helper()
		return asRoot(t, d, s.ID, script)
	}
	root(startDocker)
	for _, when := range []string{"before", "after"} {
		if got := root(useDocker); got != strings.Repeat("built\n", 2) {
			t.Errorf("%s a pause: got %q, want the page twice", when, got)
		}
		if when == "after" {
			break
		}
		if _, err := d.Client().PauseSandbox(t.Context(), s.ID, "memory"); err != nil {
			t.Fatal(err)
		}
		if _, err := d.Client().ResumeSandbox(t.Context(), s.ID, client.ResumeSandboxRequest{TimeoutSeconds: 900}); err != nil {
			t.Fatal(err)
		}
	}
	// A container changes its files in generations of forks, each of which packs them. /dev/shm, which is never packed, is the model.
	for generation := range 3 {
		change := fmt.Sprintf(`mkdir -p $0/t/%[1]d; cd $0/t; for i in {1..300}; do echo $i >%[1]d/$i; done; rm -f */*%[1]d; busybox ln %[1]d/9 link%[1]d; echo >>0/9`, generation)
		root("docker exec web bash -c '" + change + "' /work; bash -c '" + change + "' /dev/shm")
		out, code := d.CLI(t.Context(), "sandbox", "fork", s.ID, "--timeout", "15m")
		if err := d.Client().KillSandbox(t.Context(), s.ID); err != nil || code != 0 {
			t.Fatalf("fork: exit code %d, %s; kill: %v", code, out, err)
		}
		s.ID = strings.TrimSpace(out)
	}
	const list = `bash -c 'cd $0/t; busybox md5sum */* link*' `
	if got, want := root("docker exec web "+list+"/work"), root(list+"/dev/shm"); got != want {
		t.Errorf("the container has the files\n%s\nwant\n%s", got, want)
	}
}
