package recipe

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/moby/buildkit/frontend/dockerfile/shell"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// MaxDockerfile limits the size of a Dockerfile, in bytes.
const MaxDockerfile = 1 << 20

// DefaultReady is the default ready command. Like E2B's CLI, it gives the start command a fixed time.
const DefaultReady = "sleep 20"

// Dockerfile is a parsed Dockerfile, converted to recipe steps.
type Dockerfile struct {
	// Image is the image in FROM. It is empty with Options.FromTemplate.
	Image string
	Steps []Planned
	// StartCommand is the shell command from ENTRYPOINT and CMD; empty if there is neither.
	StartCommand string
	// RunEnv has the proxy build arguments, which RUN steps see as environment variables.
	RunEnv map[string]string
	// Warnings describe the ignored parts of the Dockerfile, with line numbers.
	Warnings []string
}

// Planned is a step of a Dockerfile. A COPY has no FilesHash yet; Context.Select finds its files.
type Planned struct {
	Step
	// Line is the line number, starting at 1. It is 0 for a step that Cloister adds.
	Line int
	// Source is the source of a COPY; nil for other steps.
	Source *Source
}

// Source is the input of a COPY or ADD: files in the build context, or a here-document.
type Source struct {
	// Path is a file, a directory or a pattern below the context's root, in the form of path.Match.
	Path string
	// Add unpacks archives.
	Add bool
	// Exclude are .dockerignore-style patterns, relative to Path.
	Exclude []string
	// Mode is an optional symbolic permission change, such as u+x, for each file and directory.
	Mode string
	// Name and Content describe a here-document. Path is empty in that case.
	Name    string
	Content []byte
}

// Options configure ParseDockerfile.
type Options struct {
	// Args are the values of ARG, by name.
	Args map[string]string
	// FromTemplate means that a template replaces the image in FROM, which is then optional.
	FromTemplate bool
	// Target is the stage to build. Empty means the last.
	Target string
	// MaxBytes limits variable expansion, for untrusted Dockerfiles. 0 means unlimited.
	MaxBytes int
}

// ParseDockerfile parses a Dockerfile. As in E2B's parser, steps start as root in /, and the resulting template defaults to "user" in
// /home/user. Errors are ErrInvalid and include the line number.
func ParseDockerfile(text []byte, opt Options) (*Dockerfile, error) {
	if len(text) > MaxDockerfile {
		return nil, errdefs.Invalidf("Dockerfile of %d bytes: expected at most %s", len(text), types.FormatBytes(MaxDockerfile))
	}
	text, err := textfile.Decode(text)
	if err != nil {
		return nil, lineError(0, "%v", err)
	}
	if opt.FromTemplate && len(bytes.TrimSpace(text)) == 0 {
		return newReader(opt, parser.DefaultEscapeToken).finish()
	}
	ast, err := parser.Parse(bytes.NewReader(text))
	if err != nil {
		return nil, located(err)
	}
	d := newReader(opt, ast.EscapeToken)
	for _, w := range ast.Warnings {
		d.warn(lineOf(ranges(w.Location)), "%s", w.Short)
	}
	for _, node := range ast.AST.Children {
		in, err := instructions.ParseInstruction(node)
		if err != nil {
			return nil, located(err)
		}
		if err := cmp.Or(d.instruction(in, node.StartLine), d.budget.check(node.StartLine)); err != nil {
			return nil, err
		}
	}
	return d.finish()
}

// ranges converts an optional location to a slice.
func ranges(at *parser.Range) []parser.Range {
	if at == nil {
		return nil
	}
	return []parser.Range{*at}
}

func lineOf(at []parser.Range) int {
	if len(at) == 0 {
		return 0
	}
	return at[0].Start.Line
}

// located converts a parser error to an ErrInvalid with a line number.
func located(err error) error {
	line := 0
	if at, ok := errors.AsType[*parser.LocationError](err); ok && len(at.Locations) > 0 {
		line = lineOf(at.Locations[0])
	}
	return lineError(line, "%v", err)
}

func lineError(line int, format string, args ...any) error {
	if line == 0 {
		return errdefs.Invalidf("Dockerfile: %s", fmt.Sprintf(format, args...))
	}
	return errdefs.Invalidf("Dockerfile, line %d: %s", line, fmt.Sprintf(format, args...))
}

// reader is the parser's state after the instructions read so far.
type reader struct {
	opt    Options
	out    Dockerfile
	lex    *shell.Lex
	budget expansionBudget
	// escape is the escape character that the Dockerfile chose.
	escape rune
	from   bool
	// outer are the ARGs before FROM.
	outer  map[string]string
	used   map[string]bool
	stages []*stage
	*stage // the current one
}

func newReader(opt Options, escape rune) *reader {
	return &reader{
		opt: opt, lex: shell.NewLex(escape), escape: escape, outer: platform(), budget: expansionBudget{limit: float64(opt.MaxBytes)},
		stage: newStage(), used: map[string]bool{},
	}
}

// platform returns Docker's predefined platform ARGs. Sandboxes run on the architecture that builds them.
func platform() map[string]string {
	arch := runtime.GOARCH
	return map[string]string{
		"TARGETPLATFORM": "linux/" + arch, "TARGETOS": "linux", "TARGETARCH": arch, "TARGETVARIANT": "",
		"BUILDPLATFORM": "linux/" + arch, "BUILDOS": "linux", "BUILDARCH": arch, "BUILDVARIANT": "",
	}
}

func (d *reader) warn(line int, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if line > 0 {
		text = fmt.Sprintf("line %d: %s", line, text)
	}
	d.out.Warnings = append(d.out.Warnings, text)
}

func (d *reader) step(line int, kind string, args ...string) {
	d.plan(Planned{Step: Step{Type: kind, Args: args}, Line: line})
}

func (d *reader) plan(p Planned) {
	for _, arg := range p.Args {
		d.budget.used += float64(len(arg))
	}
	d.steps = append(d.steps, p)
}

// finish adds the steps that follow the last instruction.
func (d *reader) finish() (*Dockerfile, error) {
	if !d.from {
		if !d.opt.FromTemplate {
			return nil, lineError(0, "no FROM; start with one, such as FROM debian:trixie, or specify a base template")
		}
		d.begin()
	}
	if d.opt.Target != "" {
		i := d.named(d.opt.Target)
		if i < 0 {
			return nil, lineError(0, "no stage is called %s", d.opt.Target)
		}
		d.stage = d.stages[i]
	}
	if d.mounts > 0 {
		d.step(0, Run, "rm -rf "+MountDir, "root")
	}
	if !d.user {
		d.step(0, User, "user")
	}
	if !d.dir {
		d.step(0, WorkDir, "/home/user")
	}
	if err := d.assemble(); err != nil {
		return nil, err
	}
	for _, s := range d.out.Steps {
		if bad := slices.IndexFunc(s.Args, func(a string) bool { return !utf8.ValidString(a) }); bad >= 0 {
			return nil, lineError(s.Line, "%.200q is not UTF-8; save the Dockerfile as UTF-8", s.Args[bad])
		}
	}
	for _, name := range slices.Sorted(maps.Keys(d.opt.Args)) {
		if !d.proxy(name) && !d.used[name] {
			d.warn(0, "build argument %s is not declared by an ARG", name)
		}
	}
	d.out.StartCommand = d.startCommand()
	return &d.out, nil
}

// proxy reports whether a build argument is one of Docker's predefined proxy variables. RUN sees them without an ARG, in both upper and
// lower case, because some tools read only one form.
func (d *reader) proxy(name string) bool {
	upper := strings.ToUpper(name)
	if !slices.Contains([]string{"HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"}, upper) {
		return false
	}
	if d.out.RunEnv == nil {
		d.out.RunEnv = map[string]string{}
	}
	d.out.RunEnv[upper], d.out.RunEnv[strings.ToLower(name)] = d.opt.Args[name], d.opt.Args[name]
	return true
}

// variables returns the variables for expansion after FROM. ENV overrides ARG.
func (d *reader) variables() map[string]string {
	d.budget.used += float64(variableCost * (len(d.build) + len(d.env)))
	all := maps.Clone(d.build)
	maps.Copy(all, d.env)
	for name := range d.deferred {
		delete(all, name)
	}
	return all
}

// expand expands a word that is needed before a sandbox exists, so an unset variable is an error.
func (d *reader) expand(lex *shell.Lex, word string, vars map[string]string, line int) (string, error) {
	out, unset, err := d.budget.process(lex, word, vars, line)
	if err != nil {
		return "", err
	}
	for _, name := range slices.Sorted(maps.Keys(unset)) {
		if !hasOther(word, name) {
			return "", lineError(line, "%.200q: %s is not set by an earlier ARG or ENV; variables of the base image are not available here", word, name)
		}
	}
	return out, nil
}

// hasOther reports whether a word handles the variable being unset, as in ${name:-other}.
func hasOther(word, name string) bool {
	_, rest, found := strings.Cut(word, "${"+name)
	return found && !strings.HasPrefix(rest, "}")
}

// word expands a step's argument. The base image may define an unset variable, so its reference is preserved for Expand, and everything
// else is escaped. deferred reports whether there is such a reference.
func (d *reader) word(word string, line int) (out string, deferred bool, err error) {
	vars := d.variables()
	out, unset, err := d.budget.process(d.lex, word, vars, line)
	if err != nil {
		return "", false, err
	}
	// A zero byte, which no Dockerfile contains, distinguishes a reference from a literal dollar sign.
	for name := range unset {
		if !hasOther(word, name) {
			vars[name], deferred = "\x00"+name+"\x01", true
		}
	}
	if deferred {
		if out, _, err = d.budget.process(d.lex, word, vars, line); err != nil {
			return "", false, err
		}
	}
	return strings.NewReplacer("\x00", "${", "\x01", "}", `\`, `\\`, "$", `\$`).Replace(out), deferred, nil
}

// literal escapes s so that Expand leaves it unchanged.
func literal(s string) string { return strings.NewReplacer(`\`, `\\`, "$", `\$`).Replace(s) }

func (d *reader) arg(c *instructions.ArgCommand, line int) error {
	vars, into := d.variables(), d.build
	if !d.from {
		vars, into = d.outer, d.outer
	}
	for _, a := range c.Args {
		value, set := d.opt.Args[a.Key]
		d.used[a.Key] = true
		switch {
		case set:
		case a.Value != nil:
			var err error
			if value, err = d.expand(d.lex, *a.Value, vars, line); err != nil {
				return err
			}
			set = true
		case d.from:
			value, set = d.outer[a.Key]
		}
		if !set {
			continue
		}
		into[a.Key], vars[a.Key] = value, value
		if d.from && !slices.Contains(d.declared, a.Key) {
			d.declared = append(d.declared, a.Key)
		}
	}
	return nil
}

func (d *reader) setEnv(c *instructions.EnvCommand, line int) error {
	var args []string
	set, deferred := map[string]string{}, map[string]bool{}
	for _, kv := range c.Env { // each sees the variables as they were before the line
		name, err := d.expand(d.lex, kv.Key, d.variables(), line)
		if err != nil {
			return err
		}
		value, later, err := d.word(kv.Value, line)
		if err != nil {
			return err
		}
		args, deferred[name] = append(args, name, value), later
		if set[name], err = d.plain(kv.Value, line); err != nil {
			return err
		}
	}
	for name, later := range deferred {
		delete(d.env, name)
		delete(d.deferred, name)
		if later {
			d.deferred[name] = true
		} else {
			d.env[name] = set[name]
		}
	}
	d.step(line, Env, args...)
	return nil
}

// plain expands a word, treating unset variables as empty.
func (d *reader) plain(word string, line int) (string, error) {
	out, _, err := d.budget.process(d.lex, word, d.variables(), line)
	return out, err
}

func (d *reader) workDir(c *instructions.WorkdirCommand, line int) error {
	dir, _, err := d.word(c.Path, line)
	if err != nil {
		return err
	}
	if dir == "" {
		return lineError(line, "WORKDIR %q: expected a directory", c.Path)
	}
	d.dir = true
	d.step(line, WorkDir, dir)
	return nil
}

func (d *reader) setUser(c *instructions.UserCommand, line int) error {
	name, _, err := d.word(c.User, line)
	if err != nil {
		return err
	}
	if name == "" {
		return lineError(line, "USER %q: expected a name or number", c.User)
	}
	d.user = true
	d.step(line, User, name)
	return nil
}
