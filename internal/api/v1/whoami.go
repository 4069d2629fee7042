package v1

import (
	"net/http"
	"strings"

	"github.com/cloister-dev/cloister/internal/api/exchange"
	"github.com/cloister-dev/cloister/internal/client"
	"github.com/cloister-dev/cloister/internal/member"
	"github.com/cloister-dev/cloister/internal/people"
	"github.com/cloister-dev/cloister/internal/sandbox"
)

// whoami tells callers what the server takes them for.
func (s *server) whoami(w http.ResponseWriter, r *http.Request) error {
	caller := exchange.CallerOf(r)
	out := client.Caller{By: "root", Project: sandbox.ScopeOf(r.Context()).Project().String()}
	if caller.Role == sandbox.KeyRoot {
		return exchange.JSON(w, http.StatusOK, out)
	}
	k, err := s.Members.ValidKey(caller.KeyID)
	if err != nil {
		return err
	}
	out.By, out.ByCode, out.ExpiresAt = howKnown(k), k.SignedIn.Code, k.ExpiresAt
	if k.Session {
		out.SessionID = k.ID
	} else {
		out.KeyID, out.KeyName, out.KeyRole, out.May = k.ID, k.Name, string(k.Role), k.May
	}
	if u, there := s.People.Find(k.User); there {
		own, factor := userToWire(u), u.SecondFactor != nil && u.SecondFactor.On
		if k.Session {
			out.HomeProject = u.Home().String()
		}
		out.User, out.Role, out.Projects, out.Grants, out.SecondFactor = own.Name, own.Role, own.Projects, own.Grants, &factor
	}
	return exchange.JSON(w, http.StatusOK, out)
}

func howKnown(k member.Key) string {
	switch {
	case !k.Session:
		return "key"
	case k.SignedIn.Provider:
		return "provider"
	}
	return "password"
}

// ownAccess tells programs that suggest things, such as the completion of a shell, what they can ask for. Without it the record would be full of
// refusals that nobody meant.
func (s *server) ownAccess(w http.ResponseWriter, r *http.Request) error {
	q, err := exchange.Query(r)
	if err != nil {
		return err
	}
	path := q.Get("path")
	if !strings.HasPrefix(path, "/") {
		return sandbox.Invalidf("path %.80q: want one of this API, as in /v1/users", path)
	}
	return exchange.JSON(w, http.StatusOK, client.OwnAccess{Allowed: exchange.CallerOf(r).Rights.May(path, q.Get("project"))})
}

func (s *server) changePassword(w http.ResponseWriter, r *http.Request) error {
	var body client.ChangePassword
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	caller := exchange.CallerOf(r)
	err := s.People.ChangePassword(r.Context(), caller.User, people.PasswordChange{Old: body.Old, New: body.New, Address: r.RemoteAddr, Session: caller.KeyID})
	if err != nil {
		return slowed(w, err)
	}
	return exchange.Empty(w)
}
