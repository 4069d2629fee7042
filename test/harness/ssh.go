package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// User is an account that can log in to a host over SSH.
type User struct {
	Name, Password string
	// Sudo is the user's sudoers rule, without the user name. Empty means no rule.
	Sudo string
}

// ownFiles mounts private directories over those of the test host, so that an installation changes only the simulated host. It then runs
// sshd.
const ownFiles = `set -e
dir=$1
mount --make-rprivate /
mkdir -p "$dir"/etc "$dir"/work "$dir"/varlib "$dir"/work2 "$dir"/bin "$dir"/data "$dir"/home /run/sshd
mount -t overlay etc -o "lowerdir=/etc,upperdir=$dir/etc,workdir=$dir/work" /etc
mount -t overlay varlib -o "lowerdir=/var/lib,upperdir=$dir/varlib,workdir=$dir/work2" /var/lib
mount --bind "$dir/bin" /usr/local/bin
mount --bind /dev/null /usr/sbin/mkfs.xfs # so that the default storage is a plain directory
mkdir -p /var/lib/cloister
mount --bind "$dir/data" /var/lib/cloister
own=$dir/vartmp$(echo "$dir" | sed 's|^/var/tmp||')
mkdir -p "$own" && mount --bind "$dir" "$own" && mount --rbind "$dir/vartmp" /var/tmp && chmod 1777 /var/tmp
sed "s|^root:.*|root:x:0:0:root:$dir/home:/bin/sh|" /etc/passwd > /etc/passwd.new && mv /etc/passwd.new /etc/passwd
rm -f /etc/cloister.yaml /etc/systemd/system/cloister.service
while IFS=: read -r name hash sudo; do
	[ "$name" = root ] || echo "$name:x:$((2000 + $(wc -l < /etc/passwd))):100::$dir/home:/bin/sh" >> /etc/passwd
	grep -v "^$name:" /etc/shadow > /etc/shadow.new || :
	echo "$name:$hash:19000:0:99999:7:::" >> /etc/shadow.new
	mv /etc/shadow.new /etc/shadow
	[ -z "$sudo" ] || echo "$name $sudo" >> /etc/sudoers
done < "$dir/users"
chmod 777 "$dir/home"
exec /usr/sbin/sshd -D -e -f "$dir/sshd_config"
`

// SSH gives the host private files and starts the distribution's SSH server, so that the installer can target it.
func (m *Machine) SSH(users ...User) {
	m.lab.tb.Helper()
	var list strings.Builder
	for _, u := range users {
		hash, err := exec.CommandContext(m.lab.tb.Context(), "openssl", "passwd", "-6", u.Password).Output() //nolint:gosec // a password of the test
		if err != nil {
			m.lab.tb.Fatalf("hash a password: %v", err)
		}
		fmt.Fprintf(&list, "%s:%s:%s\n", u.Name, strings.TrimSpace(string(hash)), u.Sudo)
	}
	key := filepath.Join(m.Dir, "host_key")
	settings := "Port 22\nHostKey " + key + "\nAuthorizedKeysFile " + m.Dir + "/key-%u.pub\nPermitRootLogin yes\nPasswordAuthentication yes\nUsePAM no\nStrictModes no\nPidFile none\n" +
		"MaxStartups 100\nSubsystem sftp internal-sftp\nSetEnv " + labMark + m.Dir + "\n"
	for name, text := range map[string]string{"users": list.String(), "sshd_config": settings} {
		if err := os.WriteFile(filepath.Join(m.Dir, name), []byte(text), 0o600); err != nil {
			m.lab.tb.Fatal(err)
		}
	}
	if out, err := exec.CommandContext(m.lab.tb.Context(), "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key).CombinedOutput(); err != nil { //nolint:gosec // a file of the test
		m.lab.tb.Fatalf("generate host key: %v: %s", err, out)
	}
	log, err := os.OpenFile(m.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		m.lab.tb.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	cmd := exec.Command("unshare", "--mount", "/bin/sh", "-c", ownFiles, "files", m.Dir) //nolint:gosec,noctx // outlives the call
	cmd.Stdout, cmd.Stderr, cmd.Env = log, log, append(os.Environ(), labMark+m.Dir)
	if err := m.lab.inside(m.Name, cmd.Start); err != nil {
		m.lab.tb.Fatal(err)
	}
	m.files = cmd
	ctx, cancel := context.WithTimeout(m.lab.tb.Context(), 20*time.Second)
	defer cancel()
	for {
		c, err := m.Dial(ctx, "tcp", m.Addr.String()+":22")
		if err == nil {
			_ = c.Close()
			return
		}
		select {
		case <-ctx.Done():
			m.lab.tb.Fatalf("%s: no SSH server: %s", m.Name, m.Log())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// UserKey creates an authorized SSH key for a user and returns the path of the private key.
func (m *Machine) UserKey(user string) string {
	m.lab.tb.Helper()
	key := filepath.Join(m.Dir, "key-"+user)
	if out, err := exec.CommandContext(m.lab.tb.Context(), "ssh-keygen", "-q", "-t", "ecdsa", "-N", "", "-f", key).CombinedOutput(); err != nil { //nolint:gosec // a file of the test
		m.lab.tb.Fatalf("generate key: %v: %s", err, out)
	}
	for name, mode := range map[string]os.FileMode{m.Dir: 0o711, key + ".pub": 0o644} { // sshd reads it as the user
		if err := os.Chmod(name, mode); err != nil {
			m.lab.tb.Fatal(err)
		}
	}
	return key
}

// Inside runs a command in the mount namespace that SSH created, and returns its standard output and exit code.
func (m *Machine) Inside(ctx context.Context, name string, args ...string) (string, int) {
	m.lab.tb.Helper()
	return m.Run(ctx, "nsenter", append([]string{"--mount", "--target", strconv.Itoa(m.files.Process.Pid), name}, args...)...)
}
