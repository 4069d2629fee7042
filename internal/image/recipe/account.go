package recipe

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// firstUserID is the ID that DefaultUser gets if it is free.
const firstUserID = 1000

var (
	// accountCommand matches a shell command that creates or changes an account, up to its end.
	accountCommand = regexp.MustCompile(`\b(useradd|adduser|groupadd|addgroup|usermod|groupmod)\b[^;&|\n]*|[^;&|\n]*>>\s*/etc/(passwd|group)\b`)
	// assignment matches what ARG leaves in a RUN step.
	assignment = regexp.MustCompile(`\b([A-Za-z_]\w*)='?([\w-]+)`)
	word       = regexp.MustCompile(`[\w-]+`)
)

// Account says how the account DefaultUser makes way for the accounts that a recipe creates. The zero value is the usual account.
type Account struct {
	// FirstID is the lowest user and group ID that the account may get.
	FirstID uint32
	// Omitted means that the steps create the account themselves.
	Omitted bool
}

// AccountFor finds the names and IDs in the account commands of RUN steps. It does not see the scripts that those run.
func AccountFor(steps []Step) Account {
	var a Account
	var claimed []string
	vars, used := types.GuestSettings{Env: map[string]string{}}, false
	for _, s := range steps {
		if s.Type == Env {
			vars, _ = After(vars, s) // the build reports the error
			continue
		}
		if s.Type == Run || s.Type == RunMount {
			for _, words := range accountWords(s.Args[0], vars) {
				claimed = append(claimed, words...)
				a.Omitted = a.Omitted || !used && createsDefaultUser(words)
			}
		}
		used = used || s.Type != WorkDir && slices.Contains(word.FindAllString(strings.Join(s.Args, " "), -1), DefaultUser)
	}
	for id := uint32(firstUserID); slices.Contains(claimed, strconv.Itoa(int(id))); id++ {
		a.FirstID = id + 1
	}
	return a
}

// accountWords returns the words of each account command in a script, with the variables expanded.
func accountWords(script string, vars types.GuestSettings) (commands [][]string) {
	vars.Env = maps.Clone(vars.Env)
	for _, m := range assignment.FindAllStringSubmatch(script, maxArgs) {
		vars.Env[m[1]] = m[2]
	}
	for _, command := range accountCommand.FindAllString(strings.ReplaceAll(script, "\\\n", " "), maxArgs) {
		text, _ := Expand(command, vars)                     // one that is too long has no words
		text = strings.ReplaceAll(text, "/"+DefaultUser, "") // a home directory
		commands = append(commands, word.FindAllString(text, maxArgs))
	}
	return commands
}

// createsDefaultUser reports whether a command creates the user or the group. `adduser USER GROUP` creates neither.
func createsDefaultUser(words []string) bool {
	at := slices.Index(words, DefaultUser)
	switch {
	case at < 1 || strings.HasSuffix(words[0], "mod"):
		return false
	case strings.HasPrefix(words[0], "add") && len(words) == 3 && !strings.HasPrefix(words[1], "-") && !strings.HasPrefix(words[2], "-"):
		return false
	}
	return slices.Contains(words[at+1:], DefaultUser) || !slices.Contains([]string{"-g", "-G", "--gid", "--groups", "--ingroup"}, words[at-1])
}
