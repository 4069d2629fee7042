package recipe

import (
	"cmp"
	"maps"
	"path"
	"regexp"
	"strings"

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
	case len(s.Args) > 2 && !ownForm.MatchString(s.Args[2]):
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
		env[args[i]] = value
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

// Expand expands variables as Docker does in ENV, WORKDIR, USER and COPY: $NAME, ${NAME}, ${NAME:-other} and ${NAME:+other}. A backslash
// escapes '$' and itself. Unset variables are empty, except PATH and HOME. Any other syntax is left unchanged. Errors: ErrInvalid if the
// result is too long.
func Expand(text string, g types.GuestSettings) (string, error) {
	e := expander{g: g}
	e.text(text, 0)
	if e.out.Len() > maxExpanded {
		return "", errdefs.Invalidf("%.40q becomes longer than %d bytes", text, maxExpanded)
	}
	return e.out.String(), nil
}

// maxNesting limits the nesting of ${NAME:-other} and ${NAME:+other}.
const maxNesting = 8

// expander builds the expansion of a text. It stops soon after exceeding maxExpanded.
type expander struct {
	g   types.GuestSettings
	out strings.Builder
}

func (e *expander) value(name string) string {
	if v, ok := e.g.Env[name]; ok {
		return v
	}
	switch name {
	case "PATH":
		return defaultPath
	case "HOME":
		if e.g.User == "root" {
			return "/root"
		}
		return "/home/" + cmp.Or(e.g.User, DefaultUser)
	}
	return ""
}

func (e *expander) text(text string, depth int) {
	for i := 0; i < len(text) && e.out.Len() <= maxExpanded; {
		switch {
		case text[i] == '\\' && i+1 < len(text) && (text[i+1] == '$' || text[i+1] == '\\'):
			e.out.WriteByte(text[i+1])
			i += 2
		case text[i] == '$' && i+1 < len(text):
			i += 1 + e.variable(text[i+1:], depth)
		default:
			e.out.WriteByte(text[i])
			i++
		}
	}
}

// variable expands the reference that follows a '$', and returns the number of bytes that it consumed.
func (e *expander) variable(text string, depth int) int {
	if text[0] != '{' {
		n := nameLength(text)
		if n == 0 {
			e.out.WriteByte('$')
			return 0
		}
		e.out.WriteString(e.value(text[:n]))
		return n
	}
	end := closing(text)
	if end < 0 || depth == maxNesting {
		e.out.WriteByte('$')
		return 0
	}
	inner := text[1:end]
	n := nameLength(inner)
	v, rest := e.value(inner[:n]), inner[n:]
	switch {
	case n > 0 && rest == "", n > 0 && strings.HasPrefix(rest, ":-") && v != "":
		e.out.WriteString(v)
	case n > 0 && strings.HasPrefix(rest, ":-"), n > 0 && strings.HasPrefix(rest, ":+") && v != "":
		e.text(rest[2:], depth+1)
	case n > 0 && strings.HasPrefix(rest, ":+"):
	default:
		e.out.WriteByte('$')
		return 0
	}
	return end + 1
}

// closing returns the index of the brace that closes the one at the start of text, or -1.
func closing(text string) int {
	open := 0
	for i := range len(text) {
		switch text[i] {
		case '{':
			open++
		case '}':
			if open--; open == 0 {
				return i
			}
		}
	}
	return -1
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
