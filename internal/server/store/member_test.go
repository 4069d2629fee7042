package store

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// start is the current time in these tests.
var start = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

func token(t *testing.T, s *Store, id string, change func(*Token)) Token {
	t.Helper()
	made := Token{ID: id, Role: types.RoleNode, Hash: "hash-" + id, Uses: 1, CreatedAt: start, ExpiresAt: start.Add(time.Hour)}
	if change != nil {
		change(&made)
	}
	if err := s.CreateToken(t.Context(), made); err != nil {
		t.Fatal(err)
	}
	return made
}

// nodeAdmission returns a node's join request, with its own key and certificate.
func nodeAdmission(tokenID, id, name string) Admission {
	return Admission{TokenID: tokenID, TokenHash: "hash-" + tokenID, Member: Member{
		Role: types.RoleNode, ID: id, Name: name, KeyFingerprint: "key-" + id, JoinedAt: start, Version: "v1",
		Certificates: []Certificate{{Serial: "serial-" + id, ExpiresAt: start.Add(24 * time.Hour)}},
	}}
}

func TestAdmit(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		token(t, s, "t1", nil)
		got, err := s.Admit(t.Context(), nodeAdmission("t1", "aaaaaa", "one"), start)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(nodeAdmission("t1", "aaaaaa", "one").Member, got); diff != "" {
			t.Error(diff)
		}
		// The response was lost. The host retries with another certificate, and consumes no use.
		again := nodeAdmission("t1", "aaaaaa", "one")
		again.Member.Certificates[0].Serial, again.Member.JoinedAt = "serial-2", start.Add(time.Minute)
		if got, err = s.Admit(t.Context(), again, start.Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		if len(got.Certificates) != 2 || !got.JoinedAt.Equal(start) {
			t.Errorf("after the retry: %+v", got)
		}
		all, err := s.Tokens(t.Context())
		if err != nil || len(all) != 1 {
			t.Fatalf("%v, %v", all, err)
		}
		want := []TokenUse{{Member: "node/aaaaaa", Name: "one", KeyFingerprint: "key-aaaaaa", At: start}}
		if diff := cmp.Diff(want, all[0].UsedBy); diff != "" || all[0].Used != 1 {
			t.Errorf("used %d times\n%s", all[0].Used, diff)
		}
		members, err := s.Members(t.Context())
		if err != nil || len(members) != 1 || members[0].Name != "one" {
			t.Errorf("%+v, %v", members, err)
		}
	})
}

func TestAdmitRejectsInvalidRequests(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		token(t, s, "good", func(t *Token) { t.Uses = 0 })
		token(t, s, "old", func(t *Token) { t.ExpiresAt = start })
		token(t, s, "revoked", nil)
		token(t, s, "proxy", func(t *Token) { t.Role = types.RoleProxy })
		token(t, s, "used", nil)
		if err := s.RevokeToken(t.Context(), "revoked", start); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Admit(t.Context(), nodeAdmission("used", "aaaaaa", "one"), start); err != nil {
			t.Fatal(err)
		}
		changed := func(a Admission, change func(*Admission)) Admission { change(&a); return a }
		tests := map[string]struct {
			ask  Admission
			kind error
			want string
		}{
			"unknown":          {nodeAdmission("none", "bbbbbb", "two"), errdefs.ErrDenied, `"none" does not exist`},
			"no id":            {nodeAdmission("", "bbbbbb", "two"), errdefs.ErrDenied, "does not exist"},
			"a path":           {nodeAdmission("a b", "bbbbbb", "two"), errdefs.ErrDenied, "does not exist"},
			"wrong secret":     {changed(nodeAdmission("good", "bbbbbb", "two"), func(a *Admission) { a.TokenHash = "x" }), errdefs.ErrDenied, "secret is wrong"},
			"no secret":        {changed(nodeAdmission("good", "bbbbbb", "two"), func(a *Admission) { a.TokenHash = "" }), errdefs.ErrDenied, "secret is wrong"},
			"expired":          {nodeAdmission("old", "bbbbbb", "two"), errdefs.ErrDenied, "expired on 2030-01-02 03:04:05"},
			"revoked":          {nodeAdmission("revoked", "bbbbbb", "two"), errdefs.ErrDenied, "was revoked"},
			"used up":          {nodeAdmission("used", "bbbbbb", "two"), errdefs.ErrDenied, "is used up: it admitted node/aaaaaa (one)"},
			"wrong role":       {nodeAdmission("proxy", "bbbbbb", "two"), errdefs.ErrDenied, "is for a proxy, not for a node"},
			"same id, new key": {changed(nodeAdmission("good", "aaaaaa", "one"), func(a *Admission) { a.Member.KeyFingerprint = "x" }), errdefs.ErrConflict, "with a different key"},
			"same, used token": {changed(nodeAdmission("used", "aaaaaa", "one"), func(a *Admission) { a.Member.KeyFingerprint = "x" }), errdefs.ErrDenied, "used up"},
			"name taken":       {nodeAdmission("good", "bbbbbb", "one"), errdefs.ErrConflict, `"one" is already used by node/aaaaaa; choose another with --node-name`},
			"bad name":         {nodeAdmission("good", "bbbbbb", "a/b"), errdefs.ErrInvalid, `"a/b"`},
			"bad id":           {nodeAdmission("good", "b", "two"), errdefs.ErrInvalid, `id "b"`},
			"no certificate":   {changed(nodeAdmission("good", "bbbbbb", "two"), func(a *Admission) { a.Member.Certificates = nil }), errdefs.ErrInvalid, "certificate"},
		}
		for name, tt := range tests {
			t.Run(name, func(t *testing.T) {
				_, err := s.Admit(t.Context(), tt.ask, start)
				if !errors.Is(err, tt.kind) || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("%v, want %v with %q", err, tt.kind, tt.want)
				}
			})
		}
		members, err := s.Members(t.Context())
		if err != nil || len(members) != 1 {
			t.Errorf("%+v, %v: want only the admitted member", members, err)
		}
		// Another role may use the same name.
		ask := nodeAdmission("proxy", "bbbbbb", "one")
		ask.Member.Role = types.RoleProxy
		if _, err := s.Admit(t.Context(), ask, start); err != nil {
			t.Error(err)
		}
	})
}

// Concurrent joins are limited by the token's uses, and to one per name.
func TestConcurrentAdmits(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		token(t, s, "three", func(t *Token) { t.Uses = 3 })
		token(t, s, "any", func(t *Token) { t.Uses = 0 })
		count := func(tokenID string, name func(i int) string, id string) int {
			var wg sync.WaitGroup
			var mu sync.Mutex
			admitted := 0
			for i := range 10 {
				wg.Go(func() {
					_, err := s.Admit(t.Context(), nodeAdmission(tokenID, fmt.Sprintf("%s%05d", id, i), name(i)), start)
					mu.Lock()
					defer mu.Unlock()
					switch {
					case err == nil:
						admitted++
					case !errors.Is(err, errdefs.ErrDenied) && !errors.Is(err, errdefs.ErrConflict):
						t.Error(err)
					}
				})
			}
			wg.Wait()
			return admitted
		}
		if got := count("three", func(i int) string { return fmt.Sprint("name", i) }, "a"); got != 3 {
			t.Errorf("a token with 3 uses admitted %d hosts", got)
		}
		if got := count("any", func(int) string { return "same" }, "b"); got != 1 {
			t.Errorf("%d hosts joined with the same name, want 1", got)
		}
	})
}

// TestRemoveMember follows one host through its membership. Each part depends on the previous one.
func TestRemoveMember(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		run(t, s)
		token(t, s, "t1", nil)
		token(t, s, "t2", func(t *Token) { t.Uses = 0 })
		who := types.Member{Role: types.RoleNode, ID: "aaaaaa"}
		denied := func(t *testing.T, serial string, want bool) {
			t.Helper()
			if got := s.Denied(who, serial); got != want {
				t.Errorf("certificate %s denied: %t; want %t", serial, got, want)
			}
		}
		t.Run("before joining", func(t *testing.T) {
			denied(t, "serial-aaaaaa", false) // another server may have just admitted it
		})
		t.Run("while it is a member", func(t *testing.T) {
			if _, err := s.Admit(t.Context(), nodeAdmission("t1", "aaaaaa", "one"), start); err != nil {
				t.Fatal(err)
			}
			if _, err := s.RenewMember(t.Context(), who, "key-2", Certificate{Serial: "serial-2", ExpiresAt: start.Add(30 * time.Hour)}, start); err != nil {
				t.Fatal(err)
			}
			denied(t, "serial-aaaaaa", false)
			denied(t, "serial-2", false)
		})
		var left string
		t.Run("after removal", func(t *testing.T) {
			if _, err := s.RemoveMember(t.Context(), who, start); err != nil {
				t.Fatal(err)
			}
			denied(t, "serial-2", true)
			denied(t, "serial-aaaaaa", true)
			var all []types.Revocation
			if left, all = s.Refused(); len(all) != 1 || all[0] != (types.Revocation{Member: who}) {
				t.Errorf("revocations: %v; want the removed member", all)
			}
		})
		t.Run("denied after removal", func(t *testing.T) {
			_, removed := s.RemoveMember(t.Context(), who, start)
			_, renewed := s.RenewMember(t.Context(), who, "k", Certificate{Serial: "x"}, start)
			_, back := s.Admit(t.Context(), nodeAdmission("t1", "aaaaaa", "one"), start)
			for what, got := range map[string]struct{ err, want error }{
				"removed again":             {removed, errdefs.ErrNotFound},
				"renewed":                   {renewed, errdefs.ErrDenied},
				"rejoin with the old token": {back, errdefs.ErrDenied}, // the token is used up, even for the host that joined with it
			} {
				if !errors.Is(got.err, got.want) {
					t.Errorf("%s: %v; want %v", what, got.err, got.want)
				}
			}
		})
		t.Run("its name is free", func(t *testing.T) {
			if _, err := s.Admit(t.Context(), nodeAdmission("t2", "bbbbbb", "one"), start); err != nil {
				t.Error(err)
			}
		})
		t.Run("rejoin with a new token", func(t *testing.T) {
			back := nodeAdmission("t2", "aaaaaa", "two")
			back.Member.KeyFingerprint, back.Member.Certificates[0].Serial = "key-3", "serial-3"
			if _, err := s.Admit(t.Context(), back, start); err != nil {
				t.Fatal(err)
			}
			denied(t, "serial-3", false)
			denied(t, "serial-2", true)
			version, all := s.Refused()
			if version == left || len(all) != 2 || all[0].Serial == "" || all[0].Serial == "serial-3" {
				t.Errorf("revocations at version %s, previously %s: %v; want the certificates of the first membership", version, left, all)
			}
		})
	})
}

func TestRevocationsSurviveRestart(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir)
	token(t, s, "t1", nil)
	who := types.Member{Role: types.RoleNode, ID: "aaaaaa"}
	_, err := s.Admit(t.Context(), nodeAdmission("t1", "aaaaaa", "one"), start)
	_, err2 := s.RemoveMember(t.Context(), who, start)
	if err := errors.Join(err, err2, s.Close()); err != nil {
		t.Fatal(err)
	}
	s = open(t, dir)
	defer func() { _ = s.Close() }()
	if !s.Denied(who, "serial-aaaaaa") {
		t.Error("a removed member is not denied after a restart")
	}
	for at, want := range map[time.Duration]bool{23 * time.Hour: true, 24 * time.Hour: false} {
		err := s.PruneMembers(t.Context(), start.Add(at))
		_, gone := s.Member(t.Context(), who)
		if err != nil || (gone == nil) != want {
			t.Errorf("after %s: %v, %v, want its record to exist: %v", at, err, gone, want)
		}
		if !want {
			break
		}
	}
}

// The watch delivers old changes after newer local ones.
func TestRevocationsIgnoreStaleUpdates(t *testing.T) {
	r := newRevocations()
	who := types.Member{Role: types.RoleNode, ID: "aaaaaa"}
	present := nodeAdmission("t", "aaaaaa", "one").Member
	left := present
	left.RemovedAt = start
	r.put(Record[Member]{Name: who.String(), Value: left, Revision: 5})
	r.put(Record[Member]{Name: who.String(), Value: present, Revision: 4})
	r.reset([]Record[Member]{{Name: who.String(), Value: present, Revision: 4}}, 4)
	if !r.denied(who, "x") {
		t.Error("a stale update replaced a newer one")
	}
	r.forget(who.String(), 4)
	if !r.denied(who, "x") {
		t.Error("a stale deletion removed a newer record")
	}
	r.reset(nil, 6)
	if r.denied(who, "x") {
		t.Error("a deleted record still denies the member")
	}
}

func TestTokens(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		token(t, s, "t1", nil)
		token(t, s, "t2", func(t *Token) { t.CreatedAt = start.Add(-time.Hour) })
		if err := s.CreateToken(t.Context(), Token{ID: "t1", Hash: "x", Role: types.RoleNode, ExpiresAt: start}); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("duplicate ID: %v", err)
		}
		for name, bad := range map[string]Token{
			"no hash":   {ID: "x", Role: types.RoleNode, ExpiresAt: start},
			"no role":   {ID: "x", Hash: "x", ExpiresAt: start},
			"no expiry": {ID: "x", Hash: "x", Role: types.RoleNode},
			"much use":  {ID: "x", Hash: "x", Role: types.RoleNode, ExpiresAt: start, Uses: MaxTokenUses + 1},
			"less use":  {ID: "x", Hash: "x", Role: types.RoleNode, ExpiresAt: start, Uses: -1},
			"no id":     {Hash: "x", Role: types.RoleNode, ExpiresAt: start},
			"spaced id": {ID: "a b", Hash: "x", Role: types.RoleNode, ExpiresAt: start},
		} {
			if err := s.CreateToken(t.Context(), bad); !errors.Is(err, errdefs.ErrInvalid) {
				t.Errorf("%s: %v, want ErrInvalid", name, err)
			}
		}
		all, err := s.Tokens(t.Context())
		if err != nil || len(all) != 2 || all[0].ID != "t2" {
			t.Errorf("%+v, %v", all, err)
		}
		if err := s.RevokeToken(t.Context(), "none", start); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("revoke an unknown token: %v", err)
		}
		for i := range 2 {
			if err := s.RevokeToken(t.Context(), "t1", start.Add(time.Duration(i))); err != nil {
				t.Error(err)
			}
		}
		all, err = s.Tokens(t.Context())
		if err != nil || !all[1].RevokedAt.Equal(start) || !all[1].Ended(start) || all[0].Ended(start) || !all[0].Ended(start.Add(time.Hour)) {
			t.Errorf("%+v, %v", all, err)
		}
		// Creating a token deletes the old ones.
		token(t, s, "t3", func(t *Token) { t.CreatedAt = start.Add(30 * 24 * time.Hour); t.ExpiresAt = t.CreatedAt.Add(time.Hour) })
		all, err = s.Tokens(t.Context())
		if err != nil || len(all) != 1 || all[0].ID != "t3" {
			t.Errorf("%+v, %v", all, err)
		}
	})
}

// An unlimited token records only its last uses, so it stays small.
func TestUnlimitedTokenListsRecentUses(t *testing.T) {
	made := Token{ID: "t", Hash: "hash-t", Role: types.RoleNode, ExpiresAt: start.Add(time.Hour)}
	for i := range 3 * maxListedUses {
		var err error
		if made, err = made.use(nodeAdmission("t", fmt.Sprintf("%06d", i), fmt.Sprint("n", i)), false, start); err != nil {
			t.Fatal(err)
		}
	}
	if made.Used != 3*maxListedUses || len(made.UsedBy) != maxListedUses || made.UsedBy[maxListedUses-1].Name != fmt.Sprint("n", 3*maxListedUses-1) {
		t.Errorf("used %d times, %d uses listed", made.Used, len(made.UsedBy))
	}
}
