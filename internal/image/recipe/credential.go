package recipe

import (
	"regexp"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

var (
	camelCase = regexp.MustCompile(`([a-z])([A-Z])`)
	nonLetter = regexp.MustCompile(`[^A-Z]+`)
	// These match a name in upper case, with one underscore before and after each word.
	credentialWord = regexp.MustCompile(`(TOKEN|SECRETS?|PASSWORDS?|PASSWD|PASSPHRASE|CREDENTIALS?|(API|ACCESS|AUTH|PRIVATE|SECRET)_?KEYS?)_|` +
		`_(KEY|PASS|SSHPASS|PAT|AUTH|AUTHORIZATION|BEARER|JWT|CREDS|COOKIE|DSN|NETRC|CONNECTION_STRING)_|[A-Z]_PWD_`)
	// settingName matches what describes a credential, or is another kind of key or token.
	settingName = regexp.MustCompile(`_(FILE|PATH|DIR|HOME|SOCK|URL|URI|ENDPOINT|HOST|PORT|NAME|TYPE|MODE|METHOD|PROVIDER|BACKEND|HELPER|STORE|ALGORITHM|` +
		`VERSION|LENGTH|SIZE|LIMIT|COUNT|BUDGET|TTL|TIMEOUT|PREFIX|CHECKING|ENABLED|DISABLED|REQUIRED)_$|_(DISABLE|ENABLE|ALLOW|SKIP|USE|NO|MAX)_|` +
		`_(PUBLIC|PUBLISHABLE|GPG|APT|GIT_CONFIG|CACHE|SORT|PARTITION)_KEY_|_(EOS|BOS|PAD)_TOKEN_|_PASS_(AT|RATE|THRESHOLD)_|_TO_PASS_|` +
		`^_GOOGLE_APPLICATION_CREDENTIALS_$`)
)

// IsCredential reports whether the name of a variable marks its value as a credential.
func IsCredential(name string) bool {
	words := nonLetter.ReplaceAllString(strings.ToUpper("_"+camelCase.ReplaceAllString(name, "${1}_$2")+"_"), "_")
	return credentialWord.MatchString(words) && !settingName.MatchString(words)
}

// IsBuildOnly reports whether a template omits the variable of an ENV step. retain is a value of types.SandboxDefaults.BuildEnv.
func IsBuildOnly(name, value, retain string) bool {
	if retain == types.BuildEnvNone {
		return name != ServicesVariable && name != StartOnBootVariable && name != types.ImageModeVariable // they are settings of the template
	}
	return retain == types.BuildEnvNonSecret && (IsCredential(name) || urlLogin.MatchString(value))
}

// Variables returns what an ENV step sets, without expansion. It is empty for other steps.
func (s Step) Variables() map[string]string {
	env := map[string]string{}
	for i := 0; s.Type == Env && i+1 < len(s.Args); i += 2 {
		env[s.Args[i]] = s.Args[i+1]
	}
	return env
}

// SetsLogin reports whether the step sets a variable to a URL with a password.
func (s Step) SetsLogin() bool {
	return s.Type == Env && slices.ContainsFunc(s.Args, urlLogin.MatchString)
}
