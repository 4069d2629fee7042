package command

import (
	"os"
	"runtime"
	"strings"
	"unsafe"

	"github.com/cloister-dev/cloister/internal/daemon/config"
)

// Arguments returns the process's arguments, and masks secrets in the original, which every user can read with `ps`. Call it before
// anything else reads os.Args.
func Arguments() []string {
	if runtime.GOOS == "windows" { // os.Args is a copy there
		return os.Args[1:]
	}
	var own []string
	for _, arg := range os.Args[1:] {
		own = append(own, strings.Clone(arg)) // the original is overwritten below
	}
	for _, s := range findSecrets(own) {
		arg := os.Args[1+s.at]
		// os.Args points into the process's argv, which is writable and is what /proc shows.
		shown := unsafe.Slice(unsafe.StringData(arg), len(arg)) //nolint:gosec // overwrites argv on purpose
		for i := s.from; i < len(shown); i++ {
			shown[i] = 'x'
		}
	}
	return own
}

// secretArg locates a secret: it is the argument at index at, from byte offset from.
type secretArg struct {
	variable string
	at, from int
}

func (s secretArg) value(args []string) string { return args[s.at][s.from:] }

// findSecrets finds the values of flags that are secrets, given as --flag=value or --flag value.
func findSecrets(args []string) []secretArg {
	var found []secretArg
	for i := 0; i < len(args) && args[i] != "--"; i++ {
		flag, _, joined := strings.Cut(args[i], "=")
		variable := secretVariable(flag)
		switch {
		case variable == "":
		case joined:
			found = append(found, secretArg{variable: variable, at: i, from: len(flag) + 1})
		case i+1 < len(args):
			i++
			found = append(found, secretArg{variable: variable, at: i})
		}
	}
	return found
}

// secretVariable returns the environment variable for a secret flag, or "" for any other flag.
func secretVariable(flag string) string {
	switch name, ok := strings.CutPrefix(flag, "--"); {
	case !ok:
		return ""
	case name == "token":
		return "CLOISTER_JOIN_TOKEN"
	case name == "api-key":
		return "CLOISTER_API_KEY"
	default:
		return config.SecretVariable(name)
	}
}

// WithoutSecrets prepares arguments for a child process: it moves secret flags into environment variables.
func WithoutSecrets(args []string) (rest, environ []string) {
	next := 0
	for _, s := range findSecrets(args) {
		end := s.at
		if s.from == 0 { // the flag is a separate argument
			end--
		}
		rest = append(rest, args[next:end]...)
		environ = append(environ, s.variable+"="+s.value(args), s.variable+"_FILE=") // a flag overrides both variables
		next = s.at + 1
	}
	return append(rest, args[next:]...), environ
}
