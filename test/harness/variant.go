package harness

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Defect is a string constant of the binary and its replacement, which has the same length.
type Defect [2]string

// NodeCrashes makes a daemon with a node exit during its start, because the name of a directory is invalid.
func NodeCrashes() Defect { return Defect{"scratch", "scratc\x00"} }

// JournalIsLost makes a node start without the records of its sandboxes.
func JournalIsLost() Defect { return Defect{"journal.db", "journal.dx"} }

// UnitHangs makes a daemon never report to systemd that it is ready.
func UnitHangs() Defect { return Defect{"READY=1", "READY=0"} }

// LinkFails makes a daemon unable to connect to other builds.
func LinkFails() Defect { return Defect{"cloister-link/1", "cloister-link/0"} }

// LacksFirstSentry hides the embedded sentry for checkpoints of 0.1 to 0.3, as in a binary of `make lean`.
func LacksFirstSentry() Defect { return Defect{".first.sha256", ".first.sha257"} }

// Variant writes another build of the binary under test to dir, without compiling. Its commit consists of the repeated letter, which is
// also the name of the file. Variant returns the path and the version.
func Variant(tb testing.TB, dir, letter string, defects ...Defect) (path, version string) {
	tb.Helper()
	var own struct{ Version, Commit string }
	out, err := exec.CommandContext(tb.Context(), Binary(tb), "version", "-o", "json").Output() //nolint:gosec // our own binary
	if err == nil {
		err = json.Unmarshal(out, &own)
	}
	if err != nil || own.Commit == "" {
		tb.Fatalf("the binary reports no commit: %s, %v", out, err)
	}
	raw, err := os.ReadFile(Binary(tb))
	if err != nil {
		tb.Fatal(err)
	}
	commit := strings.Repeat(letter, len(own.Commit))
	for _, d := range append(defects, Defect{own.Commit, commit}) {
		if !bytes.Contains(raw, []byte(d[0])) {
			tb.Fatalf("the binary does not contain %q", d[0])
		}
		raw = bytes.ReplaceAll(raw, []byte(d[0]), []byte(d[1]))
	}
	sum := sha256.Sum256([]byte(letter))
	copy(raw[9:16], sum[:]) // padding in the ELF header, which stands in for a new build ID
	path = filepath.Join(dir, letter)
	if err := os.WriteFile(path, raw, 0o755); err != nil { //nolint:gosec // it must be executable
		tb.Fatal(err)
	}
	return path, own.Version + "+" + commit
}

// Detach restarts the host's daemon in the background, from a private copy of its binary. It returns the path of that copy.
func (m *Machine) Detach() string {
	m.lab.tb.Helper()
	m.Signal(os.Interrupt)
	m.starts = append(m.starts, append(m.starts[len(m.starts)-1], "--detach"))
	m.Upgrade()
	_ = m.cmd.Wait() // it has printed that the daemon is ready
	m.cmd = nil
	return m.binary
}
