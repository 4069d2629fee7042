package users

import (
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/latin"
)

// Provider is an identity provider for single sign-on.
type Provider interface {
	Verify(ctx context.Context, tokens types.SSOTokens) (types.SSOUser, error)
	// Begin returns the provider's login URL, which redirects back to page, and the state that the browser must store until then.
	Begin(ctx context.Context, page string) (address, kept string, err error)
	// Finish returns the account that the provider's redirect identifies.
	Finish(ctx context.Context, back types.SSOCallback) (types.SSOUser, error)
	// About returns what a client needs to request a token from the provider.
	About() types.SSOClients
}

// Provider returns the identity provider, or false if single sign-on is not configured.
func (ps *Manager) Provider() (Provider, bool) { return ps.provider, ps.provider != nil }

// SignInWithTokens returns the user that the provider's tokens identify. Errors: ErrDenied, ErrUnsupported without a provider, ErrUnavailable.
func (ps *Manager) SignInWithTokens(ctx context.Context, tokens types.SSOTokens) (types.User, error) {
	return ps.signInSSO(ctx, func(p Provider) (types.SSOUser, error) { return p.Verify(ctx, tokens) })
}

// BeginSignIn returns the provider's login URL, which redirects back to page, and the state that the browser must store until then.
// Errors: ErrUnsupported without a provider, ErrUnavailable.
func (ps *Manager) BeginSignIn(ctx context.Context, page string) (address, kept string, err error) {
	if ps.provider == nil {
		return "", "", errNoProvider()
	}
	return ps.provider.Begin(ctx, page)
}

// FinishSignIn is SignInWithTokens for the provider's redirect to the console.
func (ps *Manager) FinishSignIn(ctx context.Context, back types.SSOCallback) (types.User, error) {
	return ps.signInSSO(ctx, func(p Provider) (types.SSOUser, error) { return p.Finish(ctx, back) })
}

func errNoProvider() error {
	return errdefs.Unsupportedf("single sign-on is not configured; set oidc-issuer on the server")
}

// signInSSO returns the user for the provider's account, and creates it on the first login. It syncs the roles that the group mappings
// cover with the account's groups, and leaves other roles unchanged.
func (ps *Manager) signInSSO(ctx context.Context, ask func(Provider) (types.SSOUser, error)) (types.User, error) {
	if ps.provider == nil {
		return types.User{}, errNoProvider()
	}
	if err := ps.requireServer(); err != nil {
		return types.User{}, err
	}
	who, err := ask(ps.provider)
	if err != nil {
		return types.User{}, err
	}
	if who.GroupsErr != nil && len(ps.grants) > 0 {
		return types.User{}, who.GroupsErr
	}
	u, err := ps.userOf(ctx, who)
	if err != nil {
		return types.User{}, err
	}
	role, projects := ps.granted(&u, who.Groups)
	if role == u.Role && maps.Equal(projects, u.Projects) {
		return u, nil
	}
	if who.IDTokenOnly { // the groups may be at the UserInfo endpoint: neither remove the roles nor trust them
		return types.User{}, errdefs.Deniedf("cannot confirm the roles of user %s: the ID token has no groups and the client sent no access token; "+
			"upgrade the cloister command, or use the console", u.Name)
	}
	was := u.Role
	u, err = ps.updateRef(ctx, u.UserRef, func(u *types.User) error { u.Role, u.Projects = ps.granted(u, who.Groups); return nil })
	if err != nil {
		return types.User{}, err
	}
	ps.emit(ctx, "user_role_changed", u.Name, "was assigned roles from the identity provider's groups")
	if was == types.UserAdmin && u.Role != was {
		err = ps.keys.RevokeUserAccess(ctx, u.UserRef, false)
	}
	return u, err
}

// granted returns the roles that a user has as a member of the groups.
func (ps *Manager) granted(u *types.User, groups []string) (types.UserRole, map[types.Project]types.UserRole) {
	role, projects := u.Role, maps.Clone(u.Projects)
	if projects == nil {
		projects = make(map[types.Project]types.UserRole)
	}
	for _, g := range ps.grants { // the provider controls every scope that a mapping names
		if g.Role.IsClusterRole() {
			role = ""
		} else {
			delete(projects, g.Project)
		}
	}
	order := types.UserRoles()
	for _, g := range ps.grants {
		switch {
		case !slices.Contains(groups, g.Group):
		case g.Role.IsClusterRole() && slices.Index(order, g.Role) > slices.Index(order, role):
			role = g.Role
		case !g.Role.IsClusterRole() && slices.Index(order, g.Role) > slices.Index(order, projects[g.Project]):
			projects[g.Project] = g.Role
		}
	}
	for p := range u.Grants {
		if projects[p] == "" {
			projects[p] = types.UserGuest
		}
	}
	return role, projects
}

// userOf returns the user of the provider's subject, and creates it on the first login. If its name is taken, it gets a number: ada-2.
func (ps *Manager) userOf(ctx context.Context, who types.SSOUser) (types.User, error) {
	for _, u := range ps.records.Users() {
		if u.Subject == who.Subject {
			return u, nil
		}
	}
	if _, err := parseMail(who.Mail); err != nil {
		who.Mail = ""
	}
	base := nameFor(who)
	for n := 1; ctx.Err() == nil; n++ {
		u, err := ps.claimName(ctx, numbered(base, n), who)
		if !errors.Is(err, errdefs.ErrConflict) {
			return u, err
		}
	}
	return types.User{}, ctx.Err()
}

// claimName creates the subject's user under a name. Errors: ErrConflict if the name is another user's, or reserved.
func (ps *Manager) claimName(ctx context.Context, name string, who types.SSOUser) (types.User, error) {
	u, err := newUser(Request{Name: name, Mail: who.Mail})
	if err != nil {
		return types.User{}, err
	}
	u.Subject = who.Subject
	if _, taken := ps.records.User(name); taken || name == FirstUser {
		err = errdefs.Conflictf("the user name %s is taken", name)
	} else {
		err = ps.records.CreateUser(ctx, u)
	}
	if err != nil {
		if there, _ := ps.records.User(name); there.Subject == who.Subject { // a concurrent login was faster
			return there, nil
		}
		return types.User{}, err
	}
	ps.cluster.Quotas.SetUserCreated(u.Name, u.CreatedAt)
	ps.emit(ctx, "user_created", u.Name, "created through single sign-on")
	return u, nil
}

var notInName = regexp.MustCompile(`[^a-z0-9._-]+`)

// nameFor derives a user name from the provider's name for the account, or else from its email address.
func nameFor(who types.SSOUser) string {
	for _, text := range []string{who.Name, who.Mail} {
		text, _, _ = strings.Cut(latin.Fold(text), "@")
		name := strings.Trim(notInName.ReplaceAllString(text, "-"), "-._")
		// The digits that remain of a name in another script do not identify anyone.
		if strings.ContainsFunc(name, unicode.IsLetter) || name != "" && !strings.ContainsFunc(text, unicode.IsLetter) {
			return name
		}
	}
	return "user"
}

// maxUserName is the length limit of types.NewUserName.
const maxUserName = 63

// numbered returns the nth candidate for a user name: ada, ada-2, ada-3.
func numbered(name string, n int) string {
	suffix := ""
	if n > 1 {
		suffix = "-" + strconv.Itoa(n)
	}
	return name[:min(len(name), maxUserName-len(suffix))] + suffix
}
