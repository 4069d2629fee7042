package cli

import (
	"encoding/csv"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

// signIn creates a user in the project course, and returns a CLI that is signed in as that user.
func (w *world) signIn(name, role, server string) *world {
	w.t.Helper()
	made := w.must("user", "create", name, "--role", role, "--project", "course")
	_, open, _ := strings.Cut(strings.TrimSpace(made), "#"+name+":")
	api := client.New(server, "")
	defer api.Close()
	if err := api.SetPassword(w.t.Context(), client.SetPasswordRequest{Name: name, Invitation: open, Password: "correct horse battery"}); err != nil {
		w.t.Fatal(err)
	}
	own := *w
	own.env = []string{"HOME=" + w.t.TempDir(), "CLOISTER_DATA_DIR=" + w.t.TempDir(), "CLOISTER_API_URL=" + server}
	own.in = strings.NewReader("correct horse battery\n")
	own.must("login", server, "--user", name)
	return &own
}

// TestImplicitRequestsAreNotDenied checks that implicit requests of a member, for completions and node names, are not audited as
// denials.
func TestImplicitRequestsAreNotDenied(t *testing.T) {
	w := newWorld(t)
	w.must("project", "create", "course")
	var mu sync.Mutex
	var refused []string
	handler := w.cluster.Handler()
	server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		answer := httptest.NewRecorder()
		handler.ServeHTTP(answer, r)
		if answer.Code == http.StatusForbidden || answer.Code == http.StatusUnauthorized {
			mu.Lock()
			refused = append(refused, r.Method+" "+r.URL.Path)
			mu.Unlock()
		}
		maps.Copy(rw.Header(), answer.Header())
		rw.WriteHeader(answer.Code)
		_, _ = rw.Write(answer.Body.Bytes())
	}))
	defer server.Close()
	ada := w.signIn("ada", "member", server.URL)
	for line, want := range map[string]string{
		"user show": "", "key revoke": "", "node show": "", "webhook show": "", "sandbox ls --project": "course", "project show": "course", "audit ls --user": "", "sandbox kill": "", "template show": "base", "session end": "all\n",
		"user grant ada": "see:sandboxes\n", "access explain ada": "see\ncreate\n", "access explain ada use": "sandboxes\n", "access explain ada use vms": "",
	} {
		if out := ada.must(append(append([]string{"__complete"}, strings.Fields(line)...), "")...); !strings.HasPrefix(out, want) {
			t.Errorf("%s: %s", line, out)
		}
	}
	id := strings.TrimSpace(ada.must("sandbox", "create"))
	for _, line := range []string{"sandbox ls", "sandbox show " + id, "events", "volume ls", "network ls", "vm ls", "template ls", "status", "whoami"} {
		ada.must(strings.Fields(line)...)
	}
	if len(refused) > 0 {
		t.Errorf("requests audited as denied: %q", refused)
	}
}

// TestOwnAccount runs whoami and changes the password.
func TestOwnAccount(t *testing.T) {
	w := newWorld(t)
	w.must("project", "create", "course")
	server := strings.TrimPrefix(w.env[0], "E2B_API_URL=")
	if out := w.must("whoami"); !strings.Contains(out, "an API key") || !strings.Contains(out, "admin") {
		t.Errorf("whoami with an API key:\n%s", out)
	}
	ada := w.signIn("ada", "member", server)
	if out := ada.must("whoami"); !strings.Contains(out, "signed in with a password") || !strings.Contains(out, "in course") || !strings.Contains(out, "in 6d") {
		t.Errorf("signed in:\n%s", out)
	}
	var who client.Caller
	if err := json.Unmarshal([]byte(ada.must("whoami", "-o", "json")), &who); err != nil || who.User != "ada" || who.SecondFactor == nil {
		t.Errorf("%+v, %v", who, err)
	}
	if out := ada.must("session", "ls"); !strings.Contains(out, "127.0.0.1") || !strings.Contains(out, "cloister (linux") {
		t.Errorf("%s", out)
	}
	ada.in = strings.NewReader("a wrong guess\nanother staple for horses\n")
	if r := ada.do("user", "password"); r.code != exitDenied || !strings.Contains(r.err, "old password is wrong") {
		t.Errorf("%+v", r)
	}
	ada.in = strings.NewReader("correct horse battery\r\nanother staple for horses\r\n")
	ada.must("user", "password")
	ada.must("sandbox", "ls")
	if out := w.must("user", "rm", "ada"); !strings.Contains(out, "0 keys and 1 session") || !strings.Contains(out, "in project course") || !strings.Contains(out, "has no owner now") {
		t.Errorf("%s", out)
	}
}

// TestCreateUsersFromFile creates users from a CSV file, and none if a row is invalid.
func TestCreateUsersFromFile(t *testing.T) {
	w := newWorld(t)
	w.must("project", "create", "course")
	file := filepath.Join(t.TempDir(), "people.csv")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("\ufeffVORNAME;Nachname;E-Mail;Rolle\r\nJürgen;Groß;juergen@example.org;\r\nAda;Lovelace;;Besitzer\r\n")
	r := w.do("user", "create", "-f", file, "--role", "member", "--project", "course", "--ttl", "7d", "-o", "csv")
	rows, err := csv.NewReader(strings.NewReader(r.out)).ReadAll()
	if r.code != 0 || err != nil || len(rows) != 3 || rows[1][0] != "juergen.gross" || !strings.Contains(rows[1][2], "/welcome#juergen.gross:") || !strings.Contains(r.err, "line 2: Jürgen Groß gets the user name juergen.gross") {
		t.Fatalf("%+v, %v", r, err)
	}
	if out := w.must("user", "ls"); !strings.Contains(out, "course=member") || !strings.Contains(out, "course=owner") {
		t.Errorf("%s", out)
	}
	for text, want := range map[string]string{
		"name,project\neva,course\nada.lovelace,course\n": "line 3: user ada.lovelace already exists", "name,project\neva,nowhere\n": `line 2: project "nowhere" does not exist`, "name\nEva Klein\nEva Klein\n": "line 3: the name eva.klein is also on line 2",
	} {
		write(text)
		if r := w.do("user", "create", "-f", file); r.code == 0 || !strings.Contains(r.err, want) || !strings.Contains(r.err, "no users were created") {
			t.Errorf("%q: %+v", text, r)
		}
	}
	write("Kurs;Sommer\nName;E-Mail\nGroß, Jürgen;juergen@example.org\nAda Lovelace;\nJoan Clarke;joan@example.org\nJoan Clarke;Joan@example.org\n")
	r = w.do("user", "create", "-f", file, "--role", "owner", "--project", "course", "--existing", "skip", "-o", "csv")
	if r.code != 0 || strings.Count(r.out, "\n") != 2 || !strings.Contains(r.out, ",Joan Clarke\n") || !strings.Contains(r.err, "juergen.gross already exists, and now has the role owner in course") || !strings.Contains(r.err, "ada.lovelace already exists, with the role owner") {
		t.Errorf("list with an existing user: %+v", r)
	}
	write("name,mail\nJürgen Groß,other@example.org\n")
	if r := w.do("user", "create", "-f", file, "--existing", "skip"); r.code == 0 || !strings.Contains(r.err, "has a different email address") {
		t.Errorf("another user with the same name: %+v", r)
	}
	if r := w.do("user", "create", "-f", file, "--ttl", "90d"); r.code != exitUsage || r.out != "" || !strings.Contains(r.err, "must be 1m to 30d") {
		t.Errorf("--ttl above the limit: %+v", r)
	}
	if out := w.must("user", "ls"); slices.Contains(strings.Fields(out), "eva") {
		t.Errorf("a user was created:\n%s", out)
	}
	if r := w.do("user", "invite", "ada.lovelace", "nobody", "juergen.gross"); r.code != exitNotFound || strings.Count(r.out, "/welcome#") != 2 || !strings.Contains(r.err, "nobody") {
		t.Errorf("new links with one unknown user: %+v", r)
	}
	if r := w.do("user", "ls", "-o", "csv"); r.code != exitUsage {
		t.Errorf("a command without CSV: %+v", r)
	}
}

// TestForceDeleteProject checks that a project's contents are deleted only with --force and a confirmation.
func TestForceDeleteProject(t *testing.T) {
	w := newWorld(t)
	w.must("project", "create", "course")
	w.must("key", "create", "agents", "--role", "sandboxes", "--project", "course")
	w.must("user", "create", "ada", "--role", "owner", "--project", "course")
	id := strings.TrimSpace(w.must("sandbox", "create", "--project", "course"))
	w.must("sandbox", "snapshot", id, "--project", "course")
	if r := w.do("project", "rm", "course"); r.code != exitConflict || !strings.Contains(r.err, "--force") {
		t.Errorf("%+v", r)
	}
	if r := w.do("project", "rm", "course", "--force"); r.code != exitUsage || !strings.Contains(r.err, "--yes") {
		t.Errorf("without confirmation: %+v", r)
	}
	if r := w.do("project", "rm", "default", "--force", "--yes"); r.code != exitConflict {
		t.Errorf("%+v", r)
	}
	w.must("project", "rm", "course", "--force", "--yes")
	if out := w.must("project", "ls"); strings.Contains(out, "course") {
		t.Errorf("%s", out)
	}
	if out := w.must("sandbox", "ls"); !strings.Contains(out, w.id) {
		t.Errorf("another project's sandbox was deleted:\n%s", out)
	}
	if out := w.must("user", "ls"); !slices.Contains(strings.Fields(out), "ada") {
		t.Errorf("the project's owner was deleted:\n%s", out)
	}
}

// TestUserCommandMessages checks the explanations that user, key and session commands print.
func TestUserCommandMessages(t *testing.T) {
	w := newWorld(t)
	w.must("project", "create", "course")
	w.must("project", "create", "lab")
	server := strings.TrimPrefix(w.env[0], "E2B_API_URL=")
	ada := w.signIn("ada", "member", server)
	w.must("user", "role", "ada", "viewer", "--project", "lab")
	for _, verb := range []string{"grant", "revoke"} {
		if out := w.must("user", verb, "ada", "create:sandboxes@lab"); !strings.Contains(out, "in course") || !strings.Contains(out, "in lab") {
			t.Errorf("%s:\n%s", verb, out)
		}
	}
	ada.in = strings.NewReader("correct horse battery\ncorrect horse battery\n")
	if r := ada.do("user", "password"); r.code != exitUsage || !strings.Contains(r.err, "the new password is the same as the old one") {
		t.Errorf("%+v", r)
	}
	ada.in = strings.NewReader("correct horse battery\n")
	if os.Geteuid() == 0 {
		data := t.TempDir()
		if err := os.WriteFile(filepath.Join(data, "cloister.sock"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		root := *ada
		root.env = []string{"HOME=" + t.TempDir(), "CLOISTER_DATA_DIR=" + data}
		if r := root.do("login", server, "--user", "ada"); r.code != 0 || !strings.Contains(r.err, "As root, commands use the local daemon's socket") {
			t.Errorf("%+v", r)
		}
	} else {
		ada.must("login", server, "--user", "ada")
	}
	for line, want := range map[string]string{"laptop --own": "belongs to you (ada)", "hers --user ada": "belongs to ada"} {
		as := ada
		if strings.Contains(line, "--user") {
			as = w
		}
		if r := as.do(append([]string{"key", "create", "--role", "sandboxes"}, strings.Fields(line)...)...); r.code != 0 || !strings.Contains(r.err, want) {
			t.Errorf("key create %s: %+v", line, r)
		}
	}
	for _, step := range [][2]string{{"user mail ada ada@example.org", "ada@example.org"}, {"user create eva", "/welcome#eva:"}, {"user ls", "not set"}} {
		if out := w.must(strings.Fields(step[0])...); !strings.Contains(out, step[1]) {
			t.Errorf("%s:\n%s", step[0], out)
		}
	}
	if r := ada.do("sandbox", "kill", w.id); r.code == 0 || strings.Contains(r.err, "default") {
		t.Errorf("kill in a project that the user is not a member of: %+v", r)
	}
	id := strings.TrimSpace(ada.must("sandbox", "create"))
	for _, as := range []*world{w, {t: t, env: append(slices.Clone(ada.env), "CLOISTER_PROJECT=lab"), in: strings.NewReader("")}} {
		if r := as.do("sandbox", "show", id); r.code == 0 || !strings.Contains(r.err, "--project course") {
			t.Errorf("a sandbox of another project: %+v", r)
		}
	}
	if out := w.must("session", "end", "all", "--user", "ada"); !strings.Contains(out, "2 sessions revoked") {
		t.Errorf("%s", out)
	}
}
