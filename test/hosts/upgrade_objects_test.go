package hosts_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestReleasedObjectsOpen stores the other kinds of objects that the last release has, with its own CLI, and uses them with this version.
func TestReleasedObjectsOpen(t *testing.T) {
	openObjectsOf(t, harness.LastRelease(), len(harness.Releases()))
}

func TestOlderObjectsOpen(t *testing.T) {
	for i, commit := range harness.OlderReleases() {
		t.Run(commit, func(t *testing.T) { openObjectsOf(t, commit, i+1) })
	}
}

// openObjectsOf tests the release 0.minor.
func openObjectsOf(t *testing.T, commit string, minor int) {
	t.Helper()
	program := harness.Release(t, commit)
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Program: program})
	cli := func(command string, want ...string) string {
		t.Helper()
		out, code := c.Server.Run(t.Context(), "sh", append([]string{"-c", `exec "$0" "$@" 2>&1`, program, "--data-dir", c.Server.DataDir()}, strings.Fields(command)...)...)
		hasAll(t, out, code, 0, want...)
		return strings.TrimSpace(out)
	}
	const text = "correct-horse-battery"
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	backup, token, kinds := t.TempDir()+"/ --backup-passphrase-file "+file, c.Token("node").Text, []string{"key"}
	if minor >= 2 {
		kinds = append(kinds, "project", "user", "network", "volume")
	}
	for _, kind := range kinds {
		cli(kind + " create stored")
	}
	if minor >= 2 {
		cli("volume cp " + file + " stored:/file")
		cli("image add stored " + smallDisk(t))
		cli("vm create stored --image stored --memory 64MiB --disk 64MiB")
		talk(t, c.Client(), "stored", "", "start 1")
		kinds = append(kinds, "image", "vm")
	}
	var options []string // of the project, as `project show` prints them
	if minor >= 5 {
		cli("project create-wait stored 7m")
		cli("project retention stored --snapshots 33d")
		cli("project set-services stored 192.0.2.7:8000")
		cli("vm rotate-token stored")
		options = []string{"7m", "33d", "192.0.2.7:8000"}
	}
	if minor >= 6 {
		cli("project image-mode stored docker")
		options = slices.Insert(options, 1, "docker")
	}
	if minor >= 3 {
		out, code := c.Server.Run(t.Context(), "sh", "-c", `"$0" --data-dir "$1" secret create stored --host example.org <"$2"`, program, c.Server.DataDir(), file)
		hasAll(t, out, code, 0)
		cli("backup create " + backup)
		kinds = append(kinds, "secret")
	}
	var mounter string // has a subpath, rotated tokens and a recovery point
	if minor >= 4 {
		cli("volume create parts")
		cli("volume cp " + file + " parts:/sub/file")
		mounter = cli("sandbox create --timeout 1h --volume parts/sub:/data")
		cli("sandbox rotate-token " + mounter)
		cli("sandbox pause " + mounter)
		cli("sandbox resume --timeout 1h " + mounter)
	}
	checkRecords := func() {
		t.Helper()
		if options != nil {
			cli("project show stored", options...)
		}
		for _, kind := range kinds {
			cli(kind+" ls", "stored")
		}
		cli("audit verify")
	}

	c.Server.Signal(os.Interrupt)
	program = harness.Binary(t)
	c.Server.Use(program)
	c.Server.Again()
	c.Wait("the node", func(ctx context.Context) bool { return nodeState(ctx, c, c.Server) == "ready" })
	checkRecords()
	if minor >= 2 {
		cli("sandbox exec -u root "+cli("sandbox create --volume stored:/data --network stored")+" -- cat /data/file", text)
		cli("vm stop stored")
		cli("vm start stored")
		talk(t, c.Client(), "stored", "", "start 2") // the guest counts its starts on its disk
	}
	if minor >= 4 {
		if s, err := c.Client().GetSandbox(t.Context(), mounter); err != nil || s.RecoveryPointAt.IsZero() {
			t.Errorf("sandbox %s has no recovery point: %v", mounter, err)
		}
		cli("sandbox pause " + mounter)
		cli("sandbox resume " + mounter)
		cli("sandbox exec -u root "+mounter+" -- cat /data/file", text)
	}
	joiner := c.Lab.Machine("joiner")
	joiner.Use(harness.Binary(t))
	mustRun(t, joiner, "join", c.Server.Addr.String(), "--no-start", "--node-name", joiner.Name, "--token", token)
	if minor >= 3 {
		c.Server.Signal(os.Interrupt)
		cli("backup verify "+backup, "can be restored")
		cli("restore --replace --advertise "+c.Server.Addr.String()+":3003 "+backup, "restored")
		checkRecords()
	}
}
