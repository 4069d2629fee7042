package sshexec

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
)

// knownHosts is a parsed known_hosts file.
type knownHosts struct {
	verify ssh.HostKeyCallback
	lines  []string
	// invalid are the numbers of the lines that were ignored.
	invalid []int
}

// readKnownHosts parses a file and, like ssh, ignores its invalid lines. With listInvalid, it also finds their numbers, which is slow.
func readKnownHosts(file string, listInvalid bool) (*knownHosts, error) {
	text, err := os.ReadFile(file) //nolint:gosec // the caller's own file
	if err != nil {
		return nil, err
	}
	k := &knownHosts{lines: strings.Split(string(text), "\n")}
	var unusable error
	if k.verify, unusable = knownhosts.New(file); unusable == nil && !listInvalid {
		return k, nil
	}
	scratch, err := os.CreateTemp("", "known_hosts") // the package reads only files
	if err != nil {
		return k, unusable // a usable file only loses its warning
	}
	defer func() { _, _ = scratch.Close(), os.Remove(scratch.Name()) }() // a temporary file
	// The package reports an invalid line only if the file has no valid one.
	for i, line := range k.lines {
		if err := overwrite(scratch, line+"\n"); err != nil {
			return nil, err
		}
		if _, invalid := knownhosts.New(scratch.Name()); invalid != nil {
			k.lines[i], k.invalid = "", append(k.invalid, i+1) // an empty line preserves the line numbers
		}
	}
	if unusable == nil {
		return k, nil
	}
	if err := overwrite(scratch, strings.Join(k.lines, "\n")); err != nil {
		return nil, err
	}
	k.verify, err = knownhosts.New(scratch.Name())
	return k, err
}

// overwrite replaces a file's content. Truncating it first would make ext4 flush it.
func overwrite(f *os.File, text string) error {
	_, err := f.WriteAt([]byte(text), 0)
	return errors.Join(err, f.Truncate(int64(len(text))))
}

// entries returns the lines that match an address: those of CAs, or those of plain keys.
func (k *knownHosts) entries(address string, authorities bool) []knownhosts.KnownKey {
	unlisted, _ := ssh.NewPublicKey(make(ed25519.PublicKey, ed25519.PublicKeySize)) // the size is right
	mismatch, ok := errors.AsType[*knownhosts.KeyError](k.verify(address, &net.TCPAddr{}, unlisted))
	if !ok {
		return nil
	}
	return slices.DeleteFunc(mismatch.Want, func(e knownhosts.KnownKey) bool {
		return authorities != (e.Line <= len(k.lines) && strings.HasPrefix(strings.TrimSpace(k.lines[e.Line-1]), "@cert-authority"))
	})
}

// authorityAddress returns the address for which a CA is listed, or "". Like ssh, it also tries the host without its port.
func (k *knownHosts) authorityAddress(address string) string {
	host, _, _ := net.SplitHostPort(address) // the dialer has joined them
	for _, a := range []string{address, net.JoinHostPort(host, "22")} {
		if len(k.entries(a, true)) > 0 {
			return a
		}
	}
	return ""
}

// checkRevoked rejects a revoked key, and a certificate whose key or CA is revoked.
func (k *knownHosts) checkRevoked(address string, key ssh.PublicKey) error {
	keys := []ssh.PublicKey{key}
	if cert, ok := key.(*ssh.Certificate); ok {
		keys = []ssh.PublicKey{cert.Key, cert.SignatureKey}
	}
	for _, key := range keys {
		if revoked, ok := errors.AsType[*knownhosts.RevokedError](k.verify(address, &net.TCPAddr{}, key)); ok {
			return fmt.Errorf("%w: %s, in line %d of known_hosts", revoked, ssh.FingerprintSHA256(key), revoked.Revoked.Line)
		}
	}
	return nil
}
