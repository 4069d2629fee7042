package preflight

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// Trust records the trust stores to which a CA was added. It is saved next to the CA certificate, so that the changes can be undone.
type Trust struct {
	// Name is the CA's name in the trust stores.
	Name string `json:"name"`
	// Anchors are files in the system trust store. Databases are the directories of browsers' NSS databases.
	Anchors   []string `json:"anchors,omitempty"`
	Databases []string `json:"databases,omitempty"`
}

// trustFile stores a Trust.
const trustFile = "trusted.json"

// anchorStore is a distribution's directory for additional CAs, and the command that rebuilds its bundle.
type anchorStore struct {
	dir, ending string
	update      []string
}

func anchorStores() []anchorStore {
	return []anchorStore{
		{"/usr/local/share/ca-certificates", ".crt", []string{"update-ca-certificates", "--fresh"}}, // Debian, Ubuntu, Alpine
		{"/etc/pki/ca-trust/source/anchors", ".pem", []string{"update-ca-trust"}},                   // Fedora, RHEL
		{"/etc/ca-certificates/trust-source/anchors", ".crt", []string{"update-ca-trust"}},          // Arch
		{"/etc/pki/trust/anchors", ".pem", []string{"update-ca-certificates"}},                      // openSUSE
	}
}

// databasesOf returns the NSS databases of Chromium and Firefox in a home directory.
func databasesOf(home string) []string {
	var out []string
	for _, pattern := range []string{
		".pki/nssdb", ".local/share/pki/nssdb", "snap/chromium/current/.pki/nssdb",
		".mozilla/firefox/*", ".config/mozilla/firefox/*", "snap/firefox/common/.mozilla/firefox/*",
	} {
		found, _ := filepath.Glob(filepath.Join(home, pattern, "cert9.db")) // the patterns are well-formed
		for _, f := range found {
			out = append(out, filepath.Dir(f))
		}
	}
	return out
}

// TrustCA adds the CA certificate cert to the system trust store and to the browser databases in home. dir is the CA's directory. It
// returns fs.ErrNotExist if it finds neither.
func TrustCA(ctx context.Context, dir, name string, cert []byte, home string) (Trust, error) {
	return trustIn(ctx, anchorStores(), dir, Trust{Name: name, Databases: writableDatabases(home)}, cert)
}

// writableDatabases returns the browser databases in a home directory, or nil if certutil is not installed.
func writableDatabases(home string) []string {
	if _, err := exec.LookPath("certutil"); err != nil {
		return nil
	}
	return databasesOf(home)
}

// trustIn adds the certificate to the system trust store and to the databases of t.
func trustIn(ctx context.Context, stores []anchorStore, dir string, t Trust, cert []byte) (Trust, error) {
	if before, err := readTrust(dir); err == nil { // retain the earlier locations
		t.Anchors = before.Anchors
		for _, db := range before.Databases {
			t.Databases = addOnce(t.Databases, db)
		}
	}
	store, found := storeOf(stores, func(s anchorStore) bool { return isDir(s.dir) })
	if found {
		t.Anchors = addOnce(t.Anchors, filepath.Join(store.dir, t.Name+store.ending))
	}
	if len(t.Anchors)+len(t.Databases) == 0 {
		return t, fmt.Errorf("no supported trust store found: %w", fs.ErrNotExist)
	}
	// Write the record first: an entry for a missing file does no harm.
	text, err := json.Marshal(t)
	if err == nil {
		err = durable.Write(filepath.Join(dir, trustFile), append(text, '\n'), 0o600)
	}
	if err != nil {
		return t, fmt.Errorf("record the trust store locations: %w", err)
	}
	for _, a := range t.Anchors {
		if err := durable.Write(a, cert, 0o644); err != nil {
			return t, fmt.Errorf("add the CA to the system trust store: %w", err)
		}
	}
	if found {
		err = run(ctx, store.update)
	}
	for _, db := range t.Databases {
		_ = certutil(ctx, db, nil, "-D", "-n", t.Name) // an older one
		err = errors.Join(err, certutil(ctx, db, cert, "-A", "-a", "-t", "C,,", "-n", t.Name))
	}
	return t, err
}

// DistrustCA undoes TrustAuthority for the CA in dir, and returns what it removed.
func DistrustCA(ctx context.Context, dir string) (Trust, error) {
	return distrustIn(ctx, anchorStores(), dir)
}

func distrustIn(ctx context.Context, stores []anchorStore, dir string) (Trust, error) {
	t, err := readTrust(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return t, nil
	}
	if err != nil {
		return t, err
	}
	var errs []error
	for _, a := range t.Anchors {
		if err := os.Remove(a); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
		if store, ok := storeOf(stores, func(s anchorStore) bool { return s.dir == filepath.Dir(a) }); ok {
			errs = append(errs, run(ctx, store.update))
		}
	}
	for _, db := range t.Databases {
		if certutil(ctx, db, nil, "-L", "-n", t.Name) == nil { // the entry or the browser may have been removed
			errs = append(errs, certutil(ctx, db, nil, "-D", "-n", t.Name))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return t, fmt.Errorf("remove %s from the trust stores: %w", t.Name, err)
	}
	return t, os.Remove(filepath.Join(dir, trustFile))
}

func readTrust(dir string) (Trust, error) {
	var t Trust
	text, err := os.ReadFile(filepath.Join(dir, trustFile)) //nolint:gosec // in our own directory
	if err != nil {
		return t, err
	}
	if err := json.Unmarshal(text, &t); err != nil {
		return t, fmt.Errorf("read the trust store locations: %w", err)
	}
	return t, nil
}

// storeOf returns the first matching store whose update command is installed.
func storeOf(stores []anchorStore, fits func(anchorStore) bool) (anchorStore, bool) {
	i := slices.IndexFunc(stores, func(s anchorStore) bool {
		_, err := exec.LookPath(s.update[0])
		return err == nil && fits(s)
	})
	if i < 0 {
		return anchorStore{}, false
	}
	return stores[i], true
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func addOnce(list []string, s string) []string {
	if slices.Contains(list, s) {
		return list
	}
	return append(list, s)
}

// certutil modifies a browser database as its owner, so that the ownership of its files does not change.
func certutil(ctx context.Context, db string, input []byte, args ...string) error {
	cmd := exec.CommandContext(ctx, "certutil", append([]string{"-d", "sql:" + db}, args...)...) //nolint:gosec // found below a home directory
	cmd.Stdin = bytes.NewReader(input)
	if info, err := os.Stat(db); err == nil && os.Geteuid() == 0 {
		if owner, ok := info.Sys().(*syscall.Stat_t); ok {
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}}
		}
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("certutil %s: %w: %s", db, err, bytes.TrimSpace(out))
	}
	return nil
}

func run(ctx context.Context, command []string) error {
	if out, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput(); err != nil { //nolint:gosec // one of a few
		return fmt.Errorf("%s: %w: %s", command[0], err, bytes.TrimSpace(out))
	}
	return nil
}
