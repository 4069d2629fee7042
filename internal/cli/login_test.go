package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
)

// TestLoginWarnsAboutAPIKey checks the warning about an API key in the environment, which overrides the session.
func TestLoginWarnsAboutAPIKey(t *testing.T) {
	w := newWorld(t)
	w.must("project", "create", "course")
	ada := w.signIn("ada", "member", strings.TrimPrefix(w.env[0], "E2B_API_URL="))
	for _, variable := range []string{"E2B_API_KEY", "CLOISTER_API_KEY"} {
		with := *ada
		with.env = append(slices.Clone(ada.env), variable+"=e2b_0123")
		with.in = strings.NewReader("correct horse battery\n")
		if r := with.do("login", "--user", "ada"); r.code != 0 || !strings.Contains(r.err, "unset "+variable) {
			t.Errorf("%s: %+v", variable, r)
		}
	}
	ada.in = strings.NewReader("correct horse battery\n")
	if r := ada.do("login", "--user", "ada"); strings.Contains(r.err, "unset") {
		t.Errorf("without a key: %+v", r)
	}
}

// TestLogin creates a user, sets a password, signs in, and runs commands without a key.
func TestLogin(t *testing.T) {
	seedtest.IDs(t)
	w := newWorld(t)
	made := w.must("user", "create", "ada", "--role", "owner")
	_, open, _ := strings.Cut(strings.TrimSpace(made), "#ada:")
	var url string
	for _, kv := range w.env {
		if v, ok := strings.CutPrefix(kv, "E2B_API_URL="); ok {
			url = v
		}
	}
	api := client.New(url, "")
	defer api.Close()
	if err := api.SetPassword(t.Context(), client.SetPasswordRequest{Name: "ada", Invitation: open, Password: "correct horse battery"}); err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	w.env = []string{"HOME=" + home, "CLOISTER_DATA_DIR=" + t.TempDir()}
	w.in = strings.NewReader("ada\nwrong, and long enough\n")
	if r := w.do("login", url); r.code != exitDenied || !strings.Contains(r.err, "name or password is wrong") {
		t.Errorf("%+v", r)
	}
	w.in = strings.NewReader("ada\ncorrect horse battery\n")
	if out := w.must("login", url+"/"); !strings.Contains(out, "signed in as ada") || strings.Contains(out, "e2b_") {
		t.Errorf("%s", out)
	}
	if info, err := os.Stat(filepath.Join(home, ".config", "cloister", "login.json")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
	if os.Geteuid() == 0 { // root uses the socket if no URL is set
		w.env = append(w.env, "CLOISTER_API_URL="+url)
	}
	if out := w.must("session", "ls"); strings.Count(out, " ada ") != 1 {
		t.Errorf("%s", out)
	}
	w.must("sandbox", "ls")
	if r := w.do("node", "ls"); r.code != exitDenied || !strings.Contains(r.err, "cloister user role ada operator") {
		t.Errorf("%+v", r)
	}
	if r := w.do("sandbox", "ls", "--api-url", "http://127.0.0.1:1"); r.code != exitUsage || !strings.Contains(r.err, "no API key") {
		t.Errorf("with another server's URL: %+v; want the session token not to be used", r)
	}
	w.must("logout")
	if r := w.do("sandbox", "ls"); r.code == 0 {
		t.Errorf("after the logout: %+v", r)
	}
}
