package cli

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// newTokenWorld returns a daemon that hosts can join.
func newTokenWorld(t *testing.T) *world {
	t.Helper()
	w := &world{t: t, in: strings.NewReader("")}
	w.cluster = servertest.NewCluster(t, func(cfg *server.Config) {
		cfg.Authority, cfg.Gate = servertest.NewAuthority(t), servertest.OpenGate{}
	})
	url, key := w.cluster.Serve(t)
	w.env = []string{"E2B_API_URL=" + url, "E2B_API_KEY=" + key, "CLOISTER_DATA_DIR=" + t.TempDir()}
	return w
}

// join uses the command line that `token create` printed.
func (w *world) join(line, id, name string) error {
	w.t.Helper()
	return w.joinAs(line, id, name, 0)
}

// joinAs is like join, for a host with a launch ID.
func (w *world) joinAs(line, id, name string, number uint32) error {
	w.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		w.t.Fatal(err)
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		w.t.Fatal(err)
	}
	_, text, _ := strings.Cut(line, "--token ")
	_, err = w.cluster.Membership.Join(w.t.Context(), &clusterv1.JoinRequest{
		Token: strings.Fields(text)[0], Role: clusterv1.Role_ROLE_NODE, Id: id, Name: name, CertificateRequest: csr, Number: number,
	})
	return err
}

func TestToken(t *testing.T) {
	w := newTokenWorld(t)
	r := w.do("token", "create")
	line := strings.TrimSpace(r.out)
	if r.code != 0 || !strings.HasPrefix(line, "cloister join 192.0.2.1:3003 --token v1.") || strings.Contains(line, "--role") ||
		!strings.Contains(r.err, "joins as a node. The token is valid for one host until") {
		t.Fatalf("%+v", r)
	}
	proxy := w.do("token", "create", "--role", "proxy", "--uses", "0", "--ttl", "1d")
	if !strings.HasSuffix(proxy.out, " --role proxy\n") || !strings.Contains(proxy.err, "any number of hosts") {
		t.Errorf("%+v", proxy)
	}
	if err := w.join(line, "bbbbbb", "second"); err != nil {
		t.Fatal(err)
	}
	var all []client.JoinToken
	if err := json.Unmarshal([]byte(w.must("token", "ls", "-o", "json")), &all); err != nil || len(all) != 2 {
		t.Fatalf("%+v, %v", all, err)
	}
	table := strings.Split(strings.TrimSpace(w.must("token", "ls")), "\n")
	wants := []string{
		"ID ROLE STATE USED LAST USED BY EXPIRES CREATED",
		all[0].ID + " node used 1/1 second - 0s ago",
		all[1].ID + " proxy valid 0 - in 29m59s 0s ago",
	}
	for i, want := range wants {
		if got := strings.Join(strings.Fields(table[i]), " "); !equalIgnoringTimes(got, want) {
			t.Errorf("line %d: %q, want %q", i, got, want)
		}
	}
	if out := w.must("token", "ls", "-o", "json"); strings.Contains(out, line[len(line)-20:]) || strings.Contains(out, "hash") {
		t.Errorf("the token list contains the secret: %s", out)
	}
	if out := w.must("token", "revoke", all[1].ID); out != "token "+all[1].ID+" revoked\n" {
		t.Error(out)
	}
	if out := w.must("token", "ls"); !strings.Contains(out, "revoked") {
		t.Error(out)
	}
	if out := w.must("__complete", "token", "revoke", ""); strings.Contains(out, all[0].ID) {
		t.Errorf("completion offers an invalid token: %s", out)
	}
}

// equalIgnoringTimes compares two outputs, ignoring durations in seconds.
func equalIgnoringTimes(got, want string) bool {
	a, b := strings.Fields(got), strings.Fields(want)
	if len(a) != len(b) {
		return false
	}
	for i := range a {
		if a[i] != b[i] && !strings.HasSuffix(b[i], "s") {
			return false
		}
	}
	return true
}

func TestTokenUsage(t *testing.T) {
	w := newTokenWorld(t)
	for args, want := range map[string]string{
		"token create --role king":            "must be node, proxy or server",
		"token create --role proxy --replace": "replace applies only to nodes and servers, not to a proxy",
		"token create --ttl 1ns":              "must be 1s to 720h",
		"token create --ttl 721h":             "ttl 721h0m0s",
		"token create --uses -1":              "uses -1",
		"token create --uses 99999":           "0 for any number",
		"token create here":                   "no arguments",
		"token revoke":                        "one token ID",
	} {
		if r := w.do(strings.Fields(args)...); r.code != exitUsage || !strings.Contains(r.err, want) || r.out != "" {
			t.Errorf("%s: %+v", args, r)
		}
	}
	if r := w.do("token", "create", "--allow", ""); r.code != exitUsage {
		t.Errorf("an empty --allow: exit code %d", r.code)
	}
	if r := w.do("token", "create", "--role", "server", "--uses", "2"); r.code != exitUsage || !strings.Contains(r.err, "one token for each server") {
		t.Errorf("%+v", r)
	}
	if r := w.do("token", "revoke", "nope"); r.code != exitNotFound {
		t.Errorf("%+v", r)
	}
	// A daemon without a cluster port reports that.
	if r := newWorld(t).do("token", "create"); r.code != exitFailure || !strings.Contains(r.err, "other hosts cannot join it") {
		t.Errorf("%+v", r)
	}
}

func TestRemovingLaunchedNodeWarns(t *testing.T) {
	w := newTokenWorld(t)
	line := w.must("token", "create", "--uses", "0")
	if err := errors.Join(w.joinAs(line, "bbbbbb", "launched", 2), w.join(line, "cccccc", "joined")); err != nil {
		t.Fatal(err)
	}
	for name, warns := range map[string]bool{"launched": true, "joined": false} {
		if r := w.do("node", "rm", name); r.code != 0 || strings.Contains(r.err, "cloister token replace") != warns {
			t.Errorf("node rm %s: %+v", name, r)
		}
	}
}
