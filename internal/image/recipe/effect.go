package recipe

import (
	"cmp"
	"maps"
	"path"
	"regexp"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/shell"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// The defaults if neither a step nor the image sets a value.
const (
	DefaultUser = "user"
	defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
)

// Limits of one step.
const (
	maxArgs     = 512
	maxArgBytes = 1 << 20
	maxPath     = 4095
	// maxExpanded limits one expanded argument, and maxEnvBytes the whole environment. Without them, repeated references could grow
	// exponentially over the steps.
	maxExpanded = 128 << 10
	maxEnvBytes = 1 << 20
)

var (
	userForm = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,31}$`)
	ownForm  = regexp.MustCompile(`^([A-Za-z0-9_][A-Za-z0-9_.-]{0,31})?(:[A-Za-z0-9_][A-Za-z0-9_.-]{0,31})?$`)
	modeForm = regexp.MustCompile(`^[0-7]{1,5}$`)
	hashForm = regexp.MustCompile(`^[a-z0-9-]{1,128}$`)
)

// Check validates a step. Errors: ErrInvalid, and ErrUnsupported for an unknown type.
func Check(s Step) error {
	total := 0
	for _, a := range s.Args {
		if total += len(a); strings.ContainsRune(a, 0) {
			return errdefs.Invalidf("%s has an argument with a zero byte", s.Type)
		}
	}
	if len(s.Args) > maxArgs || total > maxArgBytes {
		return errdefs.Invalidf("%s has %d arguments of %d bytes: the limit is %d arguments of %d bytes", s.Type, len(s.Args), total, maxArgs, maxArgBytes)
	}
	switch s.Type {
	case Run:
		return checkRun(s.Args)
	case Copy:
		return checkCopy(s)
	case Stage, CopyFrom, Unpack, RunMount:
		return checkExtended(s)
	case Env:
		return checkEnv(s.Args)
	case WorkDir:
		if len(s.Args) != 1 || s.Args[0] == "" || len(s.Args[0]) > maxPath {
			return errdefs.Invalidf("WORKDIR requires a path argument")
		}
	case User:
		if len(s.Args) < 1 || s.Args[0] == "" {
			return errdefs.Invalidf("USER requires a username argument")
		}
	default:
		return errdefs.Unsupportedf("step type %.40q: expected COPY, ENV, RUN, WORKDIR or USER", s.Type)
	}
	return nil
}

func checkRun(args []string) error {
	if len(args) < 1 || len(args) > 2 || strings.TrimSpace(args[0]) == "" {
		return errdefs.Invalidf("RUN requires command argument")
	}
	if len(args) == 2 && args[1] != "" && !userForm.MatchString(args[1]) {
		return badUser(args[1])
	}
	return nil
}

func checkCopy(s Step) error {
	switch {
	case len(s.Args) < 2 || len(s.Args) > 4 || s.Args[1] == "":
		return errdefs.Invalidf("COPY requires a local path and a container path argument")
	case s.FilesHash == "":
		return errdefs.Invalidf("COPY requires files hash to be set")
	case !hashForm.MatchString(s.FilesHash):
		return errdefs.Invalidf("files hash %.80q: expected 1 to 128 characters of a-z, 0-9 and '-'", s.FilesHash)
	case len(s.Args[0]) > maxPath || len(s.Args[1]) > maxPath:
		return errdefs.Invalidf("COPY has a path of more than %d bytes", maxPath)
	case len(s.Args) > 2 && !ownForm.MatchString(s.Args[2]) && !strings.Contains(s.Args[2], "${"):
		return errdefs.Invalidf("owner %.80q: expected user, user:group, or their numbers", s.Args[2])
	case len(s.Args) > 3 && s.Args[3] != "" && !modeForm.MatchString(s.Args[3]):
		return errdefs.Invalidf("mode %.20q: expected 0 to 7777, in octal", s.Args[3])
	}
	return nil
}

func checkEnv(args []string) error {
	if len(args) == 0 {
		return errdefs.Invalidf("ENV does not support passing no arguments")
	}
	if len(args)%2 != 0 {
		return errdefs.Invalidf("ENV requires both a key and value arguments")
	}
	for i := 0; i < len(args); i += 2 {
		if args[i] == "" || strings.Contains(args[i], "=") {
			return errdefs.Invalidf("environment variable %.80q: expected a name without '='", args[i])
		}
		if err := types.CheckEnvSize(args[i], args[i+1]); err != nil {
			return err
		}
	}
	return nil
}

func badUser(name string) error {
	return errdefs.Invalidf("user %.80q: expected 1 to 32 letters, digits, '_', '-' and '.'", name)
}

// After returns the settings after a step; ENV, USER and WORKDIR change them. All values of one ENV step are expanded with the variables
// from before it. Errors: those of Check, and ErrInvalid for an invalid expansion.
func After(g types.GuestSettings, s Step) (types.GuestSettings, error) {
	if err := Check(s); err != nil {
		return g, err
	}
	switch s.Type {
	case Env:
		return afterEnv(g, s.Args)
	case WorkDir:
		dir, err := Expand(s.Args[0], g)
		if err != nil {
			return g, err
		}
		if g.WorkDir = Resolve(dir, g); len(g.WorkDir) > maxPath {
			return g, errdefs.Invalidf("WORKDIR has a path of %d bytes: expected at most %d", len(g.WorkDir), maxPath)
		}
	case User:
		text, err := Expand(s.Args[0], g)
		if err != nil {
			return g, err
		}
		// The group is dropped. Processes get their groups from the image's account files.
		name, _, _ := strings.Cut(text, ":")
		if !userForm.MatchString(name) {
			return g, badUser(name)
		}
		g.User = name
	}
	return g, nil
}

func afterEnv(g types.GuestSettings, args []string) (types.GuestSettings, error) {
	env := make(map[string]string, len(g.Env)+len(args)/2)
	maps.Copy(env, g.Env)
	for i := 0; i < len(args); i += 2 {
		value, err := Expand(args[i+1], g)
		if err != nil {
			return g, err
		}
		if env[args[i]] = value; args[i+1] == "" && strings.HasPrefix(args[i], hiddenPrefix) {
			delete(env, args[i])
		}
	}
	total := 0
	for name, value := range env {
		total += len(name) + len(value)
	}
	if total > maxEnvBytes {
		return g, errdefs.Invalidf("environment of %d bytes: expected at most %d", total, maxEnvBytes)
	}
	g.Env = env
	return g, nil
}

// Resolve resolves a relative path against the working directory, preserving a trailing slash. Without a working directory the path stays
// relative, because only the sandbox knows the user's home.
func Resolve(name string, g types.GuestSettings) string {
	if path.IsAbs(name) || strings.HasPrefix(name, "~") || g.WorkDir == "" {
		return name
	}
	joined := path.Join(g.WorkDir, name)
	if strings.HasSuffix(name, "/") && joined != "/" {
		joined += "/"
	}
	return joined
}

// Expand expands variables as Docker does in ENV, WORKDIR, USER and COPY: $NAME, ${NAME}, and ${NAME...} with any of BuildKit's modifiers. A
// backslash escapes '$' and itself. Unset variables are empty, except PATH and HOME. Any other syntax is left unchanged, and so are quotes
// outside of a modifier's operand. Errors: ErrInvalid if a modifier fails or the result is too long.
func Expand(text string, g types.GuestSettings) (string, error) {
	var out strings.Builder
	e := expander{g: g, budget: expansionBudget{limit: maxExpansionWork}}
	for rest := text; rest != ""; {
		piece, n, err := e.next(rest)
		if out.WriteString(piece); out.Len() > maxExpanded || e.budget.spent() {
			return "", errdefs.Invalidf("%.40q becomes longer than %d bytes", text, maxExpanded)
		}
		if err != nil {
			return "", errdefs.Invalidf("%.400v", err)
		}
		rest = rest[n:]
	}
	return out.String(), nil
}

const (
	// maxNesting limits the nesting of modifiers.
	maxNesting = 8
	// maxExpansionWork is the expansionBudget of one argument.
	maxExpansionWork = 64 << 20
)

// expander expands the pieces of one argument.
type expander struct {
	g      types.GuestSettings
	budget expansionBudget
}

func (e *expander) lookup(name string) (string, bool) {
	if v, ok := e.g.Env[name]; ok {
		return v, true
	}
	switch name {
	case "PATH":
		return defaultPath, true
	case "HOME":
		if e.g.User == "root" {
			return "/root", true
		}
		return "/home/" + cmp.Or(e.g.User, DefaultUser), true
	}
	return "", false
}

// next expands the byte, escape or reference at the start of text, and returns its length.
func (e *expander) next(text string) (piece string, n int, err error) {
	switch {
	case strings.HasPrefix(text, `\$`), strings.HasPrefix(text, `\\`):
		return text[1:2], 2, nil
	case text[0] != '$':
		return text[:1], 1, nil
	}
	if n = nameLength(text[1:]); n > 0 {
		piece, _ = e.lookup(text[1 : 1+n])
		return piece, 1 + n, nil
	}
	s := wordScanner{rest: text, escape: '\\'}
	p, _ := s.reference()
	e.budget.used += float64(len(p.text))
	if !isName(p.name) || s.invalid || s.deepest > maxNesting {
		return "$", 1, nil
	}
	piece, err = e.budget.expand(shell.NewLex('\\'), p.text, e.lookup)
	return piece, len(p.text), err
}

// nameLength returns the length of the variable name at the start of text.
func nameLength(text string) int {
	for i := range len(text) {
		c := text[i]
		letter := c == '_' || 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
		if !letter && (i == 0 || c < '0' || c > '9') {
			return i
		}
	}
	return len(text)
}
