package hosts_test

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestWorkshopFiles hands a file out to sandboxes, and collects it after a restart and after the deadline.
func TestWorkshopFiles(t *testing.T) {
	d, dir, ctx := harness.Start(t), t.TempDir(), t.Context()
	run := expectCLI(t, d.DataDir())
	made, err := d.Client().CreateWorkshop(ctx, client.CreateWorkshopRequest{
		Name: "lab", Title: "Linux 101", Deadline: time.Now().Add(time.Hour), People: []client.RosterEntry{{Name: "Alma/Berg", Mail: "family@example.org"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	emulator.Output(t, dir, "sh", "-c", "printf task > task.txt; printf 'Alma/Berg,family@example.org\nعلی\u200cرضا,family@example.org' > class.csv")
	run(0, "\ufeffname,mail,link\nعلی\u200cرضا,", "workshop invite lab -o csv --roster", filepath.Join(dir, "class.csv"))
	_, token, _ := strings.Cut(made.Invitations[0].Link, made.ID+":")
	alma := client.New(d.APIURL, token)
	defer alma.Close()
	if got, err := alma.PreviewWorkshop(ctx, made.ID, token); err != nil || got.Title != "Linux 101" {
		t.Errorf("preview: %+v, %v", got, err)
	}
	seat, err := alma.JoinWorkshop(ctx, made.ID, client.JoinWorkshopRequest{Token: token})
	if err != nil {
		t.Fatal(err)
	}
	run(0, "on joining", "workshop hand-out lab --to work/", filepath.Join(dir, "task.txt"))
	run(2, "work/task.txt", "workshop hand-out lab --to work", filepath.Join(dir, "task.txt"))
	emulator.Output(t, dir, "sh", "-c", `printf '#!/bin/sh\necho passed' > check`)
	run(0, "delivered", "workshop hand-out lab", filepath.Join(dir, "check"))
	run(0, "passed", "sandbox exec", seat.Machine, "./check")
	run(0, "check", "workshop withdraw lab check")
	for _, to := range []string{"-", filepath.Join(dir, "all.zip")} {
		run(6, "nothing was collected", "workshop collect lab mistyped --to", to)
	}
	if again, err := alma.RestartOwnSeat(ctx, made.ID); err != nil || again.Machine != seat.Machine || again.State != "running" {
		t.Fatalf("restart: %+v, %v", again, err)
	}
	if _, err := alma.CollectFiles(ctx, made.ID, "work", ""); !client.IsDenied(err) {
		t.Errorf("a participant collected from all: %v", err)
	}
	paused := func() error {
		if w, err := d.Client().GetWorkshop(ctx, "lab"); err != nil || !w.Stopped || w.Participants[0].State != "paused" {
			return errors.Join(fmt.Errorf("want a paused sandbox: %+v", w), err)
		}
		return nil
	}
	eventually(t, vmWaitTimeout, func() error { // on a busy host, the deadline may pass before the request arrives
		_, err := d.Client().UpdateWorkshop(ctx, "lab", client.UpdateWorkshopRequest{Deadline: time.Now().Add(time.Second)})
		return err
	})
	eventually(t, vmWaitTimeout, paused)

	run(0, "has not joined", "workshop collect lab work --to", filepath.Join(dir, "all.zip"))
	all, err := os.Open(filepath.Join(dir, "all.zip"))
	wantInZip(t, all, err, "1 Alma_Berg/task.txt")
	own, err := alma.CollectOwnFiles(ctx, made.ID, "")
	wantInZip(t, own, err, "1 Alma_Berg/work/task.txt")
	if err := paused(); err != nil {
		t.Error(err)
	}
	if _, err := alma.OpenVMConsole(ctx, seat.Machine); !client.IsDenied(err) {
		t.Errorf("interactive access after the deadline: %v", err)
	}
}

func wantInZip(t *testing.T, from io.ReadCloser, err error, name string) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	raw, err := io.ReadAll(from)
	archive, invalid := zip.NewReader(bytes.NewReader(raw), int64(len(raw)))
	if err := errors.Join(err, invalid, from.Close()); err != nil {
		t.Fatal(err)
	}
	if got, err := fs.ReadFile(archive, name); string(got) != "task" {
		t.Errorf("%s: %q, %v", name, got, err)
	}
}
