package cloudinit

import (
	"encoding/base64"
	"io"
	"mime"
	"mime/multipart"
	"net/mail"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func filesOf(t *testing.T, first *types.FirstBoot) map[string]string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "seed")
	if err := Write(path, Identity{ID: "vmabc", Host: "web", MAC: "52:54:00:01:02:03"}, first); err != nil {
		t.Fatal(err)
	}
	if got, err := readSeed(path); err != nil || got.UserData != first.UserData || got.PasswordHash != first.PasswordHash {
		t.Errorf("read back %+v, %v; want %+v", got, err, first)
	}
	return read(t, path)
}

func TestUserGroupMayExist(t *testing.T) {
	if got := filesOf(t, &types.FirstBoot{User: "admin"})["user-data"]; !strings.Contains(got, `"primary_group":"admin","groups":["admin"]`) {
		t.Errorf("got %s, want the user's group named", got)
	}
}

func TestCustomUserListKeepsDefaultUser(t *testing.T) {
	const caller = "#cloud-config\nusers: [{name: bob, gecos: Bö}]\n"
	message, err := mail.ReadMessage(strings.NewReader(filesOf(t, &types.FirstBoot{User: "ada", UserData: caller})["user-data"]))
	if err != nil {
		t.Fatal(err)
	}
	_, params, err := mime.ParseMediaType(message.Header.Get("Content-Type"))
	if err != nil {
		t.Fatal(err)
	}
	parts := multipart.NewReader(message.Body, params["boundary"])
	for _, want := range []struct{ body, merge string }{{caller, ""}, {`{"users":[{"name":"ada"`, "list(append)"}} {
		p, err := parts.NextPart()
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(base64.NewDecoder(base64.StdEncoding, p))
		if err != nil || !strings.Contains(string(body), want.body) || !strings.Contains(p.Header.Get("Merge-Type"), want.merge) {
			t.Errorf("got the part %v %q, %v; want %+v", p.Header, body, err, want)
		}
	}
	for _, other := range []string{"#!/bin/sh\nusers\n", `{"ignition": {}, "passwd": {"users": []}}`} {
		if got := filesOf(t, &types.FirstBoot{User: "ada", UserData: other})["user-data"]; got != other {
			t.Errorf("got %q, want %q unchanged", got, other)
		}
	}
}

// TestHookWithoutBash runs the boot hook, and twice the script that it schedules, in a directory that resembles Alpine.
func TestHookWithoutBash(t *testing.T) {
	root := t.TempDir()
	hook := strings.TrimPrefix(filesOf(t, &types.FirstBoot{User: "ada"})["vendor-data"], hookMark)
	hook = strings.NewReplacer("-x /bin/bash", "-x ./bin/bash", " /etc/", " ./", " /var/", " ./var/", " /sys/", " ./sys/").Replace(hook)
	for name, text := range map[string]string{"hook": hook, "doas": "", "passwd": "adam:x:1:1::/:/bin/bash\nada:x:2:2::/:/bin/bash\n"} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", `PATH=$PWD:$PATH; sh hook; d=var/lib/cloud/scripts/per-instance; for s in $d/* $d/*; do $s; done; cat passwd doas.conf`)
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "adam:x:1:1::/:/bin/bash\nada:x:2:2::/:/bin/sh\n\npermit nopass ada\n" {
		t.Errorf("got %q, %v; want /bin/sh and one doas rule for ada", out, err)
	}
}
