package sshexec

import (
	"crypto/ed25519"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
)

func TestValidKnownHostsNeedNoTemporaryFile(t *testing.T) {
	const address = "192.0.2.1:22"
	key, err := ssh.NewPublicKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public())
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "known_hosts")
	if err := os.WriteFile(file, []byte(knownhosts.Line([]string{address}, key)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("TMPDIR", filepath.Join(dir, "missing"))
	k, err := readKnownHosts(file, true)
	if err != nil {
		t.Fatal(err)
	}
	if got := k.entries(address, false); len(got) != 1 {
		t.Errorf("got the entries %v, want one", got)
	}
}
