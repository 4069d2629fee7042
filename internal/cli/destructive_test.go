package cli

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

func TestDestructiveCommandsPromptOnATerminal(t *testing.T) {
	w := newWorld(t)
	person, program := newTerminal(t)
	t.Cleanup(func() { _ = errors.Join(person.Close(), program.Close()) })
	output := func(in io.Reader, line string) string {
		var out strings.Builder
		run(t.Context(), &command.App{In: in, Out: io.Discard, Err: &out, Environ: w.env, Args: strings.Fields(line)})
		return out.String()
	}
	for line := range destructive() {
		if strings.HasSuffix(line, "rollback") || line == "vm forget" {
			line += " first"
		}
		onThisHost := line == "leave" || line == "server recover"
		if !onThisHost {
			line += " missing"
		}
		if _, err := person.WriteString("n\n"); err != nil {
			t.Fatal(err)
		}
		if out := output(program, line); !strings.Contains(out, "[y/N]") || !strings.Contains(out, command.ErrNotConfirmed.Error()) {
			t.Errorf("%s, declined: %q", line, out)
		}
		if onThisHost {
			continue // the tests of real hosts run these without a terminal
		}
		if script, yes := output(strings.NewReader(""), line), output(program, line+" --yes"); script != yes || strings.Contains(script, "[y/N]") {
			t.Errorf("%s: %q in a script, %q with --yes", line, script, yes)
		}
	}
}
