package sshexec

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
)

// HostKeys verifies host keys against OpenSSH's known_hosts file. It trusts a key on first use and rejects a different one later.
type HostKeys struct {
	file string
	// notify receives messages for the user, such as each new key.
	notify func(message string)

	mu      sync.Mutex // guards the file and checked
	checked bool
}

// ChangedKeyError reports that a host's key has changed: the host was reinstalled, or it is a different host.
type ChangedKeyError struct {
	Host, Known, Found, File string
	Line                     int
}

func (e *ChangedKeyError) Error() string {
	return fmt.Sprintf("the host key of %s has changed (%s, not %s from %s:%d): if the host was reinstalled, remove the old key with `ssh-keygen -R %s -f %s`; otherwise this may be a man-in-the-middle attack",
		e.Host, e.Found, e.Known, e.File, e.Line, Quote(e.Host), Quote(e.File))
}

// OpenHostKeys opens a known_hosts file, and creates it if necessary.
func OpenHostKeys(file string, notify func(message string)) (*HostKeys, error) {
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return nil, fmt.Errorf("create the known_hosts directory: %w", err)
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_RDONLY, 0o600) //nolint:gosec // the caller's own list
	if err != nil {
		return nil, fmt.Errorf("open known hosts: %w", err)
	}
	return &HostKeys{file: file, notify: notify}, f.Close()
}

// read parses the file, and warns once about invalid lines. It requires mu.
func (h *HostKeys) read() (*knownHosts, error) {
	k, err := readKnownHosts(h.file, !h.checked)
	if err != nil {
		return nil, fmt.Errorf("read known hosts: %w", err)
	}
	first := !h.checked
	h.checked = true
	if first && len(k.invalid) > 0 {
		var numbers []string
		for _, n := range k.invalid {
			numbers = append(numbers, strconv.Itoa(n))
		}
		h.notify(fmt.Sprintf("%s: ignoring invalid lines %.80s", h.file, strings.Join(numbers, ", ")))
	}
	return k, nil
}

// algorithms returns the host key algorithms to request, so that a host presents a key that can be verified. For a new host it returns nil.
func (h *HostKeys) algorithms(address string) ([]string, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	k, err := h.read()
	if err != nil {
		return nil, err
	}
	var plain []string
	for _, e := range k.entries(address, false) {
		if e.Key.Type() == ssh.KeyAlgoRSA {
			plain = append(plain, ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256)
		} else {
			plain = append(plain, e.Key.Type())
		}
	}
	if plain == nil || k.authorityAddress(address) == "" {
		return plain, nil // the library's default list starts with certificates
	}
	// Certificates of known key types come first: if one is invalid, its key can still be compared.
	var first, last []string
	for _, algorithm := range ssh.SupportedAlgorithms().HostKeys {
		if base, isCertificate := strings.CutSuffix(algorithm, "-cert-v01@openssh.com"); isCertificate && slices.Contains(plain, base) {
			first = append(first, algorithm)
		} else if isCertificate {
			last = append(last, algorithm)
		}
	}
	return slices.Concat(first, plain, last), nil
}

// check accepts a valid certificate, a known key, or the first key of a host that no CA covers, which it records.
// Like ssh, it treats a certificate that it cannot verify as a plain key.
func (h *HostKeys) check(name, host string, from net.Addr, key ssh.PublicKey) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	k, err := h.read()
	if err != nil {
		return err
	}
	if err := k.checkRevoked(host, key); err != nil {
		return err
	}
	authority, uncertified := k.authorityAddress(host), errors.New("the host presented no certificate")
	if cert, ok := key.(*ssh.Certificate); ok {
		if uncertified = k.verify(cmp.Or(authority, host), from, cert); uncertified == nil {
			return nil
		}
		key = cert.Key
	}
	known := k.entries(host, false)
	if slices.ContainsFunc(known, func(e knownhosts.KnownKey) bool { return bytes.Equal(e.Key.Marshal(), key.Marshal()) }) {
		return nil
	}
	if len(known) > 0 {
		return &ChangedKeyError{Host: knownhosts.Normalize(host), Known: ssh.FingerprintSHA256(known[0].Key), Found: ssh.FingerprintSHA256(key), File: h.file, Line: known[0].Line}
	}
	if authority != "" {
		return fmt.Errorf("a @cert-authority line of %s covers %s, but does not verify it: %w; if you trust its key %s, log in once with ssh",
			h.file, knownhosts.Normalize(host), uncertified, ssh.FingerprintSHA256(key))
	}
	if err := h.record(k, host, key); err != nil {
		return fmt.Errorf("record host key: %w", err)
	}
	h.notify(fmt.Sprintf("%s (%s) is new: added its host key %s to %s", name, knownhosts.Normalize(host), ssh.FingerprintSHA256(key), h.file))
	return nil
}

// record appends a key to the file. It requires mu.
func (h *HostKeys) record(k *knownHosts, host string, key ssh.PublicKey) error {
	f, err := os.OpenFile(h.file, os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	line := knownhosts.Line([]string{knownhosts.Normalize(host)}, key)
	if k.lines[len(k.lines)-1] != "" || slices.Contains(k.invalid, len(k.lines)) { // the last line has no line break
		line = "\n" + line
	}
	_, err = fmt.Fprintln(f, line)
	return errors.Join(err, f.Close())
}
