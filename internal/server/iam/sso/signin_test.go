package sso_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/iam/sso"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// testServer is a cluster whose administrators are the members of one group of a provider.
type testServer struct {
	*servertest.Cluster
	url string
	api *client.Client
}

func startServer(t *testing.T, p *provider, cfg sso.Config, adminGroup string) *testServer {
	t.Helper()
	cfg.Issuer, cfg.CLI.ID = p.url, "cli"
	c := servertest.NewCluster(t, func(c *server.Config) {
		c.Provider = sso.NewVerifier(cfg)
		if adminGroup != "" {
			c.Grants = []types.Grant{{Group: adminGroup, Role: types.UserAdmin}}
		}
	})
	srv := httptest.NewServer(c.Handler())
	t.Cleanup(srv.Close)
	api := client.New(srv.URL, "")
	t.Cleanup(api.Close)
	return &testServer{Cluster: c, url: srv.URL, api: api}
}

// send makes a request as a browser, decodes a JSON response into out, and returns the last request after redirects.
func send(ctx context.Context, browser *http.Client, route, body string, out any) (*http.Request, error) {
	method, address, _ := strings.Cut(route, " ")
	req, err := http.NewRequestWithContext(ctx, method, address, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := browser.Do(req)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(resp.Body)
	switch err = errors.Join(err, resp.Body.Close()); {
	case err != nil:
		return nil, err
	case resp.StatusCode >= http.StatusBadRequest && resp.Request.URL.Path != "/console/login": // this build may have no console
		return nil, fmt.Errorf("%s: %s", resp.Status, text)
	case out != nil:
		err = json.Unmarshal(text, out)
	}
	return resp.Request, err
}

func (s *testServer) byConsole(ctx context.Context) (client.StartedSession, error) {
	var session client.StartedSession
	jar, _ := cookiejar.New(nil) // never fails
	browser := &http.Client{Jar: jar}
	var login client.SSOLogin
	if _, err := send(ctx, browser, "POST "+s.url+"/v1/provider/login", "", &login); err != nil {
		return session, err
	}
	back, err := send(ctx, browser, "GET "+login.Address, "", nil)
	if err != nil {
		return session, err
	}
	body := fmt.Sprintf(`{"code":%q,"state":%q}`, back.URL.Query().Get("code"), back.URL.Query().Get("state"))
	_, err = send(ctx, browser, "PUT "+s.url+"/v1/provider/login", body, &session)
	return session, err
}

func (s *testServer) byBrowser(ctx context.Context) (client.StartedSession, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	return s.byCLI(ctx, func(c sso.Client) (client.SSOToken, error) {
		token, err := c.Browser(ctx, func(address string) {
			if _, err := send(ctx, &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}, "GET "+address, "", nil); err != nil {
				cancel(err)
			}
		})
		return token, errors.Join(err, context.Cause(ctx))
	})
}

func (s *testServer) byDevice(ctx context.Context) (client.StartedSession, error) {
	return s.byCLI(ctx, func(c sso.Client) (client.SSOToken, error) { return c.Device(ctx, func(string, string) {}) })
}

func (s *testServer) byCLI(ctx context.Context, flow func(sso.Client) (client.SSOToken, error)) (client.StartedSession, error) {
	p, err := s.api.GetSSOProvider(ctx)
	if err != nil {
		return client.StartedSession{}, err
	}
	token, err := flow(sso.NewClient(p))
	if err != nil {
		return client.StartedSession{}, err
	}
	return s.api.SignInWithSSO(ctx, token)
}

// groupSources returns the claim source that Entra ID references for an account with more than 200 groups.
func groupSources() object {
	return object{"src1": object{"endpoint": "https://graph.invalid/getMemberObjects"}}
}

// providerCase is a provider with one account, ada@example.org, and the settings for it.
type providerCase struct {
	name string
	providerBehavior
	cfg sso.Config
	// group is a group of the account, if it has any.
	group string
}

func providerCases() []providerCase {
	const email = "ada@example.org"
	basic, withGroups := []string{"openid", "profile", "email"}, []string{"openid", "profile", "email", "groups"}
	const objectID = "0b1c2d3e-0000-4000-8000-000000000001"
	return []providerCase{
		{name: "oidc-provider without any claims", providerBehavior: providerBehavior{scopes: []string{"openid", "offline_access"}, token: object{"sub": "ada"}, userInfo: object{"sub": "ada"}}},
		{name: "oidc-provider", group: "staff", providerBehavior: providerBehavior{scopes: withGroups, userInfo: object{"preferred_username": "ada", "email": email, "groups": []string{"staff"}}}},
		{name: "Entra ID", group: objectID, cfg: sso.Config{AllowedDomains: []string{"example.org"}}, providerBehavior: providerBehavior{
			scopes: basic, backdate: 5*time.Minute + time.Second, userInfo: object{"name": "Ada Lovelace", "email": email},
			token: object{"preferred_username": "Ada@Example.org", "name": "Ada Lovelace", "ver": "2.0", "groups": []string{objectID}},
		}},
		{name: "Entra ID with app roles", group: "Admin", cfg: sso.Config{GroupsClaim: "roles", NameClaim: "upn"}, providerBehavior: providerBehavior{
			scopes: basic, backdate: 5*time.Minute + time.Second,
			token: object{"upn": email, "roles": []string{"Admin"}, "_claim_names": object{"groups": "src1"}, "_claim_sources": groupSources()},
		}},
		{name: "Google", group: "example.org", cfg: sso.Config{
			SSOClients: types.SSOClients{CLI: types.SSOClient{Secret: "a"}, DeviceCLI: types.SSOClient{ID: "tv", Secret: "b"}},
			Console:    types.SSOClient{ID: "web", Secret: "c"}, GroupsClaim: "hd", AllowedDomains: []string{"Example.org"},
		}, providerBehavior: providerBehavior{
			scopes: basic, secrets: map[string]string{"cli": "a", "tv": "b", "web": "c"}, deviceClient: "tv", atHash: true, userInfo: object{},
			token: object{"email": email, "email_verified": true, "hd": "example.org", "name": "Ada Lovelace"},
		}},
		{name: "Okta", group: "staff", cfg: sso.Config{AllowedDomains: []string{"example.org"}, AllowedGroups: []string{"Everyone"}}, providerBehavior: providerBehavior{
			scopes: withGroups, exactPort: true, atHash: true, token: object{"preferred_username": email, "email": email},
			userInfo: object{"email": email, "email_verified": true, "groups": []string{"Everyone", "staff"}},
		}},
		{name: "Okta with a custom scope", group: "staff", cfg: sso.Config{
			SSOClients: types.SSOClients{Scopes: []string{"email", "teams"}}, GroupsClaim: "https://example.org/teams", EmailClaim: "mail",
		}, providerBehavior: providerBehavior{scopes: basic, hiddenScope: "teams", exactPort: true, token: object{"mail": email, "https://example.org/teams": "staff"}}},
		{name: "Keycloak", group: "/staff", providerBehavior: providerBehavior{
			scopes: basic, devicePKCE: true, atHash: true, token: object{"aud": []string{"cli"}, "preferred_username": "ada", "email": email, "groups": []string{"/staff"}},
		}},
		{name: "Keycloak with realm roles", group: "staff", cfg: sso.Config{GroupsClaim: "realm_access.roles"}, providerBehavior: providerBehavior{
			scopes: basic, devicePKCE: true, token: object{"preferred_username": "ada", "realm_access": object{"roles": []string{"offline_access", "staff"}}},
		}},
		{name: "Dex", group: "org:staff", cfg: sso.Config{SSOClients: types.SSOClients{CLI: types.SSOClient{Secret: "a"}}}, providerBehavior: providerBehavior{
			scopes: withGroups, exactPort: true, atHash: true, secrets: map[string]string{"cli": "a"}, userInfo: object{},
			token: object{"name": "Ada Lovelace", "email": email, "email_verified": true, "groups": []string{"org:staff"}},
		}},
		{name: "Authelia", group: "staff", cfg: sso.Config{AllowedDomains: []string{"example.org"}}, providerBehavior: providerBehavior{
			scopes: withGroups, atHash: true, userInfo: object{"preferred_username": "ada", "email": email, "email_verified": true, "groups": []string{"staff"}},
		}},
		{name: "no list of scopes", providerBehavior: providerBehavior{hiddenScope: "email", token: object{"email": email}}},
	}
}

// TestProviders signs in with each kind of provider, in the console and by both flows of the command line.
func TestProviders(t *testing.T) {
	var devices sync.WaitGroup // a device flow waits a second before it polls
	defer devices.Wait()
	for _, tt := range providerCases() {
		p := startProvider(t, tt.providerBehavior)
		try := func(flow string, signIn func(*testServer, context.Context) (client.StartedSession, error)) {
			t.Run(tt.name+"/"+flow, func(t *testing.T) {
				s := startServer(t, p, tt.cfg, tt.group)
				session, err := signIn(s, t.Context())
				if u, _ := s.Records.User("ada"); err != nil || session.User != "ada" || (u.Role == types.UserAdmin) != (tt.group != "") {
					t.Errorf("user %q, role %q, error %v", session.User, u.Role, err)
				}
			})
		}
		try("console", (*testServer).byConsole)
		try("browser", (*testServer).byBrowser)
		devices.Go(func() { try("device", (*testServer).byDevice) })
	}
}

// TestRejectedSignIn checks that a rejected login states the reason and creates no user.
func TestRejectedSignIn(t *testing.T) {
	domain, group := sso.Config{AllowedDomains: []string{"work.test"}}, sso.Config{AllowedGroups: []string{"staff"}}
	for name, tt := range map[string]struct {
		cfg             sso.Config
		token, userInfo object
		noAccessToken   bool
		want            string
	}{
		"old token":                   {token: object{"iat": time.Now().Add(-20 * time.Minute).Unix()}, want: "sign in again"},
		"token from the future":       {token: object{"iat": time.Now().Add(10 * time.Minute).Unix()}, want: "clock"},
		"another client's token":      {token: object{"aud": "other"}, want: "was issued to"},
		"empty audience":              {token: object{"aud": ""}, want: "was issued to"},
		"no subject":                  {token: object{"sub": ""}, want: "no subject"},
		"another login's access":      {token: object{"at_hash": "AAAA"}, want: "not issued with"},
		"another account's UserInfo":  {userInfo: object{"sub": "root", "groups": "admins"}, want: "different accounts"},
		"UserInfo fails":              {token: object{"email": "ada@work.test"}, want: "UserInfo"},
		"too many groups":             {token: object{"_claim_names": object{"groups": "src1"}, "_claim_sources": groupSources()}, userInfo: object{}, want: "200 groups"},
		"hasgroups":                   {token: object{"hasgroups": true}, userInfo: object{}, want: "200 groups"},
		"another domain":              {cfg: domain, userInfo: object{"email": "ada@home.test"}, want: "oidc-allowed-domains"},
		"longer domain":               {cfg: domain, userInfo: object{"email": "ada@homework.test"}, want: "oidc-allowed-domains"},
		"domain in the local part":    {cfg: domain, userInfo: object{"email": `"ada@work.test"@home.test`}, want: "oidc-allowed-domains"},
		"Kelvin sign in the domain":   {cfg: domain, userInfo: object{"email": "ada@wor\u212a.test"}, want: "oidc-allowed-domains"},
		"no address":                  {cfg: domain, userInfo: object{"preferred_username": "ada@work.test"}, want: "oidc-allowed-domains"},
		"another hosted domain":       {cfg: domain, userInfo: object{"email": "ada@work.test", "hd": "home.test"}, want: "oidc-allowed-domains"},
		"unverified address":          {cfg: domain, token: object{"email": "ada@work.test", "email_verified": "false"}, want: "not verified"},
		"unverified at UserInfo":      {cfg: domain, token: object{"email": "ada@work.test"}, userInfo: object{"email_verified": false}, want: "not verified"},
		"withheld UserInfo":           {cfg: domain, token: object{"email": "ada@work.test"}, noAccessToken: true, want: "no access token"},
		"another group":               {cfg: group, userInfo: object{"groups": []string{"admins"}}, want: "oidc-allowed-groups"},
		"no groups":                   {cfg: group, userInfo: object{}, want: "oidc-allowed-groups"},
		"UserInfo contradicts groups": {cfg: group, token: object{"groups": []string{}}, userInfo: object{"groups": "staff"}, want: "oidc-allowed-groups"},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProvider(t, providerBehavior{token: tt.token, userInfo: tt.userInfo})
			s := startServer(t, p, tt.cfg, "admins")
			token := client.SSOToken{IDToken: p.idToken(nil), AccessToken: accessToken}
			if tt.noAccessToken {
				token.AccessToken = ""
			}
			if _, err := s.api.SignInWithSSO(t.Context(), token); err == nil || !strings.Contains(err.Error(), tt.want) || len(s.Records.Users()) > 0 {
				t.Errorf("error %v, %d users; want %q and none", err, len(s.Records.Users()), tt.want)
			}
		})
	}
}

// TestUnknownGroupsKeepRoles checks that an administrator loses the role only if the provider reports no such group.
func TestUnknownGroupsKeepRoles(t *testing.T) {
	p := startProvider(t, providerBehavior{token: object{"email": "ada@example.org"}, userInfo: object{}})
	s := startServer(t, p, sso.Config{}, "admins")
	for _, step := range []struct {
		name, access string
		claims       object
		ok, admin    bool
	}{
		{"client of 0.2, no role to lose", "", nil, true, false},
		{"client of 0.2, in the group", "", object{"groups": "admins"}, true, true},
		{"client of 0.2, groups unknown", "", nil, false, true},
		{"too many groups", accessToken, object{"_claim_names": object{"groups": "src1"}, "_claim_sources": groupSources()}, false, true},
		{"UserInfo fails", "expired", nil, false, true},
		{"left the last group", accessToken, nil, true, false},
	} {
		_, err := s.api.SignInWithSSO(t.Context(), client.SSOToken{IDToken: p.idToken(step.claims), AccessToken: step.access})
		if u, _ := s.Records.User("ada"); (err == nil) != step.ok || (u.Role == types.UserAdmin) != step.admin {
			t.Errorf("%s: role %q, error %v", step.name, u.Role, err)
		}
	}
}

// TestUserNames checks that every account gets its own name, and keeps it.
func TestUserNames(t *testing.T) {
	p := startProvider(t, providerBehavior{})
	s := startServer(t, p, sso.Config{}, "")
	long := strings.Repeat("a", 80)
	for range 2 {
		for i, tt := range []struct{ name, email, want string }{
			{"ada@a.test", "ada@a.test", "ada"},
			{"ada@b.test", "ada@b.test", "ada-2"},
			{"", "Ada@c.test", "ada-3"},
			{"admin", "", "admin-2"},
			{"Иван1", "ivan@a.test", "ivan"},
			{"李", "", "user"},
			{"Zoë.Müller", "", "zoe.mueller"},
			{"20261234", "student@a.test", "20261234"},
			{"bob", "not an address", "bob"},
			{long, "", long[:63]},
			{long, "", long[:61] + "-2"},
		} {
			token := p.idToken(object{"sub": strconv.Itoa(i), "preferred_username": tt.name, "email": tt.email})
			if got, err := s.api.SignInWithSSO(t.Context(), client.SSOToken{IDToken: token}); err != nil || got.User != tt.want {
				t.Errorf("%q, %q: user %q, error %v; want %q", tt.name, tt.email, got.User, err, tt.want)
			}
		}
	}
}
