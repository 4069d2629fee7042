package inventory

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Host is a host of the inventory, with its roles and its SSH parameters.
type Host struct {
	Name string   `json:"name"`
	At   Position `json:"at"`
	// Server, Node and Proxy are its roles. Spare is true if it is listed as a server but becomes a node, because the cluster has the
	// maximum number of servers.
	Server bool `json:"server,omitempty"`
	Node   bool `json:"node,omitempty"`
	Proxy  bool `json:"proxy,omitempty"`
	Spare  bool `json:"spare,omitempty"`
	// First is true for the server that founds a new cluster.
	First bool `json:"-"`

	// Local is true for the host that runs the installer.
	Local bool `json:"local,omitempty"`
	// Host and Port locate its SSH server. Address, if set, is the address at which the other hosts reach it.
	Host string `json:"host"`
	Port int    `json:"port"`
	// AnyPort is true if the inventory specifies no port, so that the SSH configuration may supply one.
	AnyPort bool       `json:"-"`
	Address netip.Addr `json:"address,omitzero"`
	// User is the login user. The default is the caller's name.
	User string `json:"user,omitempty"`
	// Password is the SSH password, and SudoPassword is the one for sudo.
	Password     Secret `json:"-"`
	SudoPassword Secret `json:"-"`
	// KeyFile is a private key. Jump is a comma-separated list of jump hosts, each [USER@]HOST[:PORT].
	KeyFile string `json:"key_file,omitempty"`
	Jump    string `json:"jump,omitempty"`
	// ProxyCommand is OpenSSH's option of that name. It may contain secrets.
	ProxyCommand string `json:"-"`
	// Bastion is the jump host from the group [bastion], or nil.
	Bastion *Host `json:"bastion,omitempty"`
	// Settings are Cloister settings for this host. For example, the variable cloister_proxy_addr becomes proxy-addr.
	Settings map[string]string `json:"-"`
}

// Known returns the host's IP address if the inventory specifies one.
func (m *Host) Known() netip.Addr {
	if m.Address.IsValid() {
		return m.Address
	}
	a, _ := netip.ParseAddr(m.Host) // invalid for a name
	return a
}

// sshPort is the default SSH port.
const sshPort = 22

// isHostVar reports whether a variable applies to individual hosts rather than to the cluster.
func isHostVar(key string) bool {
	return key == "ip" || strings.HasPrefix(key, "ansible_") || strings.HasPrefix(key, settingVars)
}

// These variables hold arguments for ssh.
const (
	sshArgsVar      = "ansible_ssh_common_args"
	sshExtraArgsVar = "ansible_ssh_extra_args"
)

// settingVars is the prefix of variables that are Cloister settings for a host.
const settingVars = "cloister_"

// set applies a variable to the host. Its errors never contain a value that may be secret.
func (m *Host) set(key string, f field) (known bool, err error) {
	switch key {
	case "ansible_connection":
		m.Local = f.text == "local"
		if !slices.Contains([]string{"local", "ssh", "smart", "paramiko", "paramiko_ssh"}, f.text) {
			return true, f.at.errorf("ansible_connection %.40q: expected ssh or local", f.text)
		}
	case "ansible_host", "ansible_ssh_host":
		if !isName(strings.ToLower(f.text)) {
			return true, f.at.errorf("%s %.80q: expected an IP address or a hostname", key, f.text)
		}
		if err := checkAddress(f.text, f.at); err != nil {
			return true, err
		}
		m.Host = f.text
	case "ansible_port", "ansible_ssh_port":
		n, bad := strconv.ParseUint(f.text, 10, 16)
		if bad != nil || n == 0 {
			return true, f.at.errorf("%s %.40q: expected a port from 1 to 65535", key, f.text)
		}
		m.Port, m.AnyPort = int(n), false
	case "ip":
		a, bad := netip.ParseAddr(f.text)
		if bad != nil || a.IsLoopback() || a.IsUnspecified() {
			return true, f.at.errorf("ip %.80q: expected the address at which the other hosts reach this one, such as 192.0.2.10", f.text)
		}
		m.Address = a
	default:
		return m.setLogin(key, f)
	}
	return true, nil
}

func (m *Host) setLogin(key string, f field) (known bool, err error) {
	switch key {
	case "ansible_user", "ansible_ssh_user":
		if f.text == "" || strings.ContainsAny(f.text, " \t@:/") {
			return true, f.at.errorf("%s %.40q: expected a user name", key, f.text)
		}
		m.User = f.text
	case "ansible_ssh_pass", "ansible_password":
		m.Password = Secret(f.text)
	case "ansible_become_pass", "ansible_become_password", "ansible_sudo_pass":
		m.SudoPassword = Secret(f.text)
	case "ansible_ssh_private_key_file", "ansible_private_key_file":
		m.KeyFile = f.text
	case "ansible_become":
		if _, ok := parseBool(f.text); !ok {
			return true, f.at.errorf("ansible_become %.40q: expected yes or no", f.text)
		}
	case sshArgsVar:
		return m.setJump(f.text), nil
	case sshExtraArgsVar: // a template, which arrives empty, is ignored with a warning
		return f.text != "" && m.setJump(f.text), nil
	default:
		name, ours := strings.CutPrefix(key, settingVars)
		if !ours || name == "" {
			return false, nil
		}
		if m.Settings == nil {
			m.Settings = make(map[string]string)
		}
		m.Settings[strings.ReplaceAll(name, "_", "-")] = f.text
	}
	return true, nil
}

// checkAddress rejects text that looks like an IPv4 address but is invalid.
func checkAddress(text string, at Position) error {
	if strings.Count(text, ".") != 3 || strings.Trim(text, "0123456789.") != "" {
		return nil
	}
	if _, err := netip.ParseAddr(text); err != nil {
		return at.errorf("%s is not a valid IPv4 address: expected four numbers from 0 to 255, such as 192.0.2.10", text)
	}
	return nil
}

// parseBool parses the common spellings of true and false.
func parseBool(text string) (yes, ok bool) {
	switch strings.ToLower(text) {
	case "yes", "true", "on", "1", "y":
		return true, true
	case "no", "false", "off", "0", "n", "":
		return false, true
	}
	return false, false
}

// setJump takes ProxyJump and ProxyCommand from arguments for ssh, and reports whether there are no other arguments.
func (m *Host) setJump(args string) (complete bool) {
	words, err := split(Position{}, args, iniEscapes)
	complete = err == nil
	for i := 0; i < len(words); i++ {
		word := words[i].text
		if (word == "-J" || word == "-o") && i+1 < len(words) {
			i++
			word += words[i].text
		}
		option := strings.Replace(strings.ToLower(word), " ", "=", 1)
		switch {
		case strings.HasPrefix(word, "-J"):
			m.Jump = word[len("-J"):]
		case strings.HasPrefix(option, "-oproxyjump="):
			m.Jump = word[len("-oproxyjump="):]
		case strings.HasPrefix(option, "-oproxycommand="):
			m.ProxyCommand = word[len("-oproxycommand="):]
		default:
			complete = false
		}
	}
	return complete
}

// resolveHosts resolves the listed hosts. It adds unknown variables to others.
func (d *draft) resolveHosts(others map[string]Position) []Host {
	tree := newTree(d)
	var out []Host
	var secrets []string
	var bastion *Host
	for _, name := range d.order {
		h := d.hosts[name]
		m := Host{Name: name, At: h.at, Host: name, Port: sshPort, AnyPort: true}
		groups := tree.of(name)
		vars := tree.inherited(groups)
		maps.Copy(vars, h.vars)
		secrets = append(secrets, d.applyVars(&m, vars, others)...)
		if err := checkAddress(m.Host, h.at); err != nil { // the name may be the address; ansible_host was checked earlier
			d.errs = append(d.errs, err)
		}
		if bastion == nil && slices.Contains(groups, bastionGroup) {
			bastion = &m
		}
		switch tree.assign(&m, groups); {
		case m.Server || m.Node || m.Proxy:
			d.warnMissedRoles(&m, groups)
			out = append(out, m)
		case bastion == &m:
			d.unassigned = append(d.unassigned, name)
		default:
			d.noteUnassigned(h, groups)
		}
	}
	useBastion(out, bastion)
	d.limitServers(out, tree)
	d.checkDuplicates(out)
	d.warnSimilarNames(out)
	if len(secrets) > 0 {
		slices.Sort(secrets)
		secrets = slices.Compact(secrets)
		d.notes = append(d.notes, fmt.Sprintf("%s: a password is in a file that others can read (%d in all): run `chmod 600` on the file, remove the password to be prompted for it, or use SSH keys", secrets[0], len(secrets)))
	}
	return out
}

// applyVars applies variables to a host and adds the unknown ones to others. It returns the positions of passwords that other users can read.
func (d *draft) applyVars(m *Host, vars map[string]field, others map[string]Position) (secrets []string) {
	for _, key := range slices.Sorted(maps.Keys(vars)) {
		if known := d.applyVar(m, key, vars[key]); !known {
			others[key+usedPart(key, vars[key].text)] = vars[key].at
		} else if value, _ := readable(key, vars[key]); isSecret(key) && value.text != "" && !slices.Contains(d.private, value.at.File) {
			secrets = append(secrets, vars[key].at.String())
		}
	}
	return secrets
}

// usedPart names the option that was taken from arguments for ssh whose other options are ignored.
func usedPart(key, args string) string {
	var m Host
	if key == sshArgsVar || key == sshExtraArgsVar {
		m.setJump(args)
	}
	switch {
	case m.Jump != "":
		return " except its ProxyJump"
	case m.ProxyCommand != "":
		return " except its ProxyCommand"
	}
	return ""
}

// noteUnassigned records a host without a role. If it is in an unknown group, the group may be a typo, so the host is not removed from the
// cluster.
func (d *draft) noteUnassigned(h *listed, groups []string) {
	what := "nothing is installed on it"
	if slices.ContainsFunc(groups, func(name string) bool { _, known := groupRoles[name]; return !known }) {
		what = "it is left unchanged" + d.suggestGroup()
		d.unassigned = append(d.unassigned, h.name)
	}
	d.notes = append(d.notes, fmt.Sprintf("%s: %s is in no role group ([server], [node], [proxy]): %s", h.at, h.name, what))
}

// applyVar applies a variable to a host and records any error.
func (d *draft) applyVar(m *Host, key string, f field) (known bool) {
	f, unread := readable(key, f)
	known, err := m.set(key, f)
	switch {
	case !known:
		return false
	case unread != nil && isSecret(key): // the user is prompted for it
		d.notes = append(d.notes, unread.Error())
	case unread != nil:
		d.errs = append(d.errs, unread)
	case err != nil:
		d.errs = append(d.errs, err)
	}
	return true
}

// limitServers marks the first server, and turns the servers beyond the maximum into nodes.
func (d *draft) limitServers(all []Host, t *tree) {
	first := slices.IndexFunc(all, func(m Host) bool { return m.Server && m.Name == t.first })
	if first < 0 && len(d.errs) == 0 {
		d.errs = append(d.errs, Position{d.file, 1, 1}.errorf("no host is in [server], [kube-master] or [etcd]: the cluster needs a server%s", d.suggestGroup()))
	}
	servers := 1
	for i := range all {
		m := &all[i]
		if m.First = i == first; !m.Server || m.First {
			continue
		}
		if servers++; servers > types.MaxServers {
			m.Server, m.Spare, m.Node = false, true, true
		}
	}
}

// checkDuplicates rejects two entries for the same host.
func (d *draft) checkDuplicates(all []Host) {
	at := make(map[string]*Host)
	for i := range all {
		m := &all[i]
		places := []string{fmt.Sprintf("%s port %d", m.Host, m.Port)}
		if m.Local {
			places = []string{"the local host"}
		}
		if m.Address.IsValid() && m.Address.String() != m.Host {
			places = append(places, m.Address.String())
		}
		for _, p := range places {
			if other := at[p]; other != nil {
				d.errs = append(d.errs, m.At.errorf("%s and %s (%s) are both %s: list each host once", m.Name, other.Name, other.At, p))
			}
			at[p] = m
		}
	}
}
