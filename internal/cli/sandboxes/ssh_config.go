package sandboxes

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

const (
	// sshDomain follows the ID in a sandbox's host name.
	sshDomain = ".cloister"
	// sshDefaultUser stands for the template's user. Without it, ssh would send the name of the local user.
	sshDefaultUser = "_default"
)

// sshConfig has a Match line because ssh puts the user and the host into a shell command, and both may come from the URL of a git
// submodule. A name with a quote gets no ProxyCommand.
const sshConfig = `Host *.cloister
  %s
Match host "*.cloister,!*'*" user "*,!*'*"
  ProxyCommand %s %s
`

// sshOptions returns the client's options. The API authenticates both sides, and a sandbox is not trusted with keys or passwords.
// Clients on Windows understand /dev/null too, whereas that of Git takes NUL for a regular file.
func sshOptions() []string {
	return []string{
		"User " + sshDefaultUser, "PreferredAuthentications none", "StrictHostKeyChecking no", "UserKnownHostsFile /dev/null", "LogLevel ERROR",
		"ForwardAgent no", "ForwardX11 no",
	}
}

func (sc sandboxCommands) sshConfigCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "ssh-config",
		Short: "Print the SSH configuration for sandboxes",
		Long: "Print the SSH configuration for sandboxes.\n\n" +
			"With it, ssh, scp, sftp, rsync, git and editors reach any sandbox as ID.cloister. It names the current API and project. " +
			"It contains no credentials: each connection uses the session of `cloister login`, or the API key in its environment.",
		Example: "  cloister ssh-config >> ~/.ssh/config",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(*cobra.Command, []string) error {
			proxy, err := sc.proxyCommand()
			if err != nil {
				return err
			}
			_, err = fmt.Fprintf(sc.Out, "\n"+sshConfig, strings.Join(sshOptions(), "\n  "), proxy, quoteWord("%r@%h")) // the file may lack its last newline
			return err
		},
	}
}

// proxyCommand returns the command with which ssh connects to a destination.
func (sc sandboxCommands) proxyCommand(destination ...string) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("find this binary: %w", err)
	}
	target, err := sc.Target.Arguments()
	if err != nil {
		return "", err
	}
	words := slices.Concat([]string{filepath.ToSlash(self)}, target, []string{"sandbox", "ssh", "--stdio", "--"}, destination) // VSCodium drops backslashes
	for i, word := range words {
		if strings.ContainsFunc(word, unicode.IsControl) {
			return "", fmt.Errorf("%q: an SSH configuration cannot contain control characters", word)
		}
		words[i] = strings.ReplaceAll(quoteWord(word), "%", "%%")
	}
	return strings.Join(words, " "), nil
}

var (
	plainWord = regexp.MustCompile(`^[\w/.:,-]+$`)
	// expandable matches what ssh or a shell would interpret inside double quotes.
	expandable = regexp.MustCompile("[%$`\"!\\\\]")
)

// quoteWord quotes an argument of a ProxyCommand. It prefers double quotes, because clients without a shell may know no others.
// Backslashes stay outside single quotes, where all shells treat them alike.
func quoteWord(word string) string {
	switch {
	case plainWord.MatchString(word):
		return word
	case !expandable.MatchString(word), runtime.GOOS == "windows": // ssh uses no shell on Windows
		return `"` + strings.ReplaceAll(word, `"`, `\"`) + `"`
	}
	return "'" + strings.NewReplacer(`'`, `'\''`, `\`, `'\\'`).Replace(word) + "'"
}
