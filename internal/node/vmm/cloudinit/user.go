package cloudinit

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
)

const (
	// noPassword is a hash that matches no password. Unlike a locked account, it lets an sshd without PAM accept keys.
	noPassword = "*"
	// originalFile holds the caller's user data where appendUser has wrapped it.
	originalFile = "original-user-data"
)

// user is an entry of cloud-init's users list.
type user struct {
	Name string `json:"name"`
	// Group and Groups both name the user. useradd fails if it has to create a group that exists, such as Ubuntu's admin.
	// cloud-init creates a missing primary group only if Groups is set.
	Group  string   `json:"primary_group"`
	Groups []string `json:"groups"`
	Shell  string   `json:"shell"`
	Sudo   string   `json:"sudo"`
	Locked bool     `json:"lock_passwd"`
	Hash   string   `json:"hashed_passwd"`
	Keys   []string `json:"ssh_authorized_keys,omitempty"`
}

func userOf(first *types.FirstBoot) user {
	return user{
		Name: first.User, Group: first.User, Groups: []string{first.User}, Shell: "/bin/bash", Sudo: "ALL=(ALL) NOPASSWD:ALL",
		Hash: cmp.Or(first.PasswordHash, noPassword), Keys: first.SSHKeys,
	}
}

// bootHook returns the script that cloud-init runs early in each boot. It starts the agent.
//
// On a system without bash or sudo, such as Alpine, it also schedules a script that adapts the user once cloud-init has created it.
// cloud-config has no conditions, and cloud-init before 23.3 warns about the key "doas".
func bootHook(id types.VMID, name string) string {
	const shebang = "#!/bin/sh\n"
	return shebang + resetScript(id) + strings.NewReplacer("USER", name, "SCRIPTS", "/var/lib/cloud/scripts/per-instance").Replace(`if [ ! -x /bin/bash ] || ! command -v sudo >/dev/null; then
	mkdir -p SCRIPTS
	cat > SCRIPTS/cloister-user <<'END'
#!/bin/sh
[ -x /bin/bash ] || sed -i '/^USER:/s|:/bin/bash$|:/bin/sh|' /etc/passwd
if command -v doas >/dev/null && ! grep -qsx 'permit nopass USER' /etc/doas.conf; then printf '\npermit nopass USER\n' >> /etc/doas.conf; fi
END
	chmod 700 SCRIPTS/cloister-user
fi
`) + strings.TrimPrefix(vmidentity.StartScript(), shebang)
}

// isMIME applies cloud-init's test for multipart user data.
func isMIME(userData string) bool {
	const searched = 4096
	return strings.Contains(strings.ToLower(userData[:min(len(userData), searched)]), "mime-version:")
}

// mayListUsers reports whether user data may have a users list, which would hide the one in the vendor data.
// Other user data stays as it is, because it may be meant for another program than cloud-init.
func mayListUsers(userData string) bool {
	text := strings.ToLower(strings.TrimSpace(userData))
	isConfig := strings.HasPrefix(text, "#cloud-config") || strings.HasPrefix(text, "## template:")
	return isConfig && strings.Contains(text, "users") || strings.HasPrefix(text, "#include") || isMIME(userData)
}

// appendUser returns multipart user data: the caller's, then a part that appends the first user to the caller's users list.
// If that list has a user of the same name, cloud-init merges the two and prefers the caller's settings.
func appendUser(first *types.FirstBoot) ([]byte, error) {
	config, err := json.Marshal(map[string][]user{"users": {userOf(first)}})
	if err != nil {
		return nil, err
	}
	caller := first.UserData
	if !isMIME(caller) { // else it has its own headers
		caller = mimePart("Content-Type: text/x-not-multipart", caller) // cloud-init takes the type from the first line
	}
	own := mimePart("Content-Type: text/cloud-config\nMerge-Type: dict(no_replace,recurse_list)+list(append)+str()", mark+string(config))
	return fmt.Appendf(nil, "MIME-Version: 1.0\nContent-Type: multipart/mixed; boundary=%s\n\n--%[1]s\n%s\n--%[1]s\n%[3]s\n--%[1]s--\n", rand.Text(), caller, own), nil
}

func mimePart(headers, body string) string {
	return headers + "\nContent-Transfer-Encoding: base64\n\n" + base64.StdEncoding.EncodeToString([]byte(body))
}
