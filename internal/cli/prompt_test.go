package cli

import (
	"context"
	"errors"
	"io"
	"os"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

// newTerminal returns both sides of a pseudoterminal: the user's and the process's.
func newTerminal(t *testing.T) (person, program *os.File) {
	t.Helper()
	person, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skipf("cannot open a pseudoterminal: %v", err)
	}
	number, err := unix.IoctlGetUint32(int(person.Fd()), unix.TIOCGPTN)
	err = errors.Join(err, unix.IoctlSetPointerInt(int(person.Fd()), unix.TIOCSPTLCK, 0))
	if err != nil {
		t.Fatal(err)
	}
	if program, err = os.OpenFile("/dev/pts/"+strconv.FormatUint(uint64(number), 10), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Fatal(err)
	}
	return person, program
}

func echoEnabled(t *testing.T, terminal *os.File) bool {
	t.Helper()
	state, err := unix.IoctlGetTermios(int(terminal.Fd()), unix.TCGETS)
	if err != nil {
		t.Fatal(err)
	}
	return state.Lflag&unix.ECHO != 0
}

// TestInterruptAtPrompt checks that one interrupt at a prompt stops the command and restores the terminal's echo.
func TestInterruptAtPrompt(t *testing.T) {
	w := newWorld(t)
	w.must("project", "create", "course")
	server := strings.TrimPrefix(w.env[0], "E2B_API_URL=")
	for question, args := range map[string][]string{
		"Name: ": {"login", server}, "Password: ": {"login", server, "--user", "ada"}, "[y/N] ": {"project", "rm", "course", "--force"}, "Which one? ": {"install"},
	} {
		person, program := newTerminal(t)
		t.Cleanup(func() { _ = errors.Join(person.Close(), program.Close()) })
		t.Run(question, func(t *testing.T) {
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			output, out := io.Pipe()
			code := make(chan int, 1)
			go func() {
				code <- run(ctx, &command.App{In: program, Out: io.Discard, Err: out, Environ: w.env, Args: args})
				_ = out.Close()
			}()
			var text strings.Builder
			for b := make([]byte, 1); !strings.HasSuffix(text.String(), question); {
				if _, err := output.Read(b); err != nil {
					t.Fatalf("%v after %s", err, text.String())
				}
				text.Write(b)
			}
			polltest.Until(t, "the echo to be off", func() bool { return question != "Password: " || !echoEnabled(t, program) })
			interrupt()
			rest, err := io.ReadAll(output)
			if got := <-code; got != exitInterrupted || err != nil || !strings.HasPrefix(string(rest), "\ncloister: ") {
				t.Errorf("code %d, %v, output %q", got, err, rest)
			}
			if !echoEnabled(t, program) {
				t.Error("terminal echo was not restored")
			}
			_, _ = person.WriteString("\n") // ends the pending read, which would spin after a hangup
		})
	}
	if out := w.must("project", "ls"); !strings.Contains(out, "course") {
		t.Errorf("deleted without confirmation:\n%s", out)
	}
}
