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
	// text is the expanded here-document.
	text value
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
		if !utf8.ValidString(node.Original) && !isDescriptive(in) { // the parser has replaced those bytes in some arguments
			return nil, notUTF8(node.StartLine, node.Original)
		}
		if err := cmp.Or(d.instruction(in, node.StartLine), d.budget.check(node.StartLine)); err != nil {
			return nil, err
		}
	}
	return d.finish()
}

// isDescriptive reports whether an instruction has only text for people.
func isDescriptive(in any) bool {
	switch in.(type) {
	case *instructions.LabelCommand, *instructions.MaintainerCommand:
		return true
	}
	return false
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
	escape byte
	from   bool
	// outer are the ARGs before FROM.
	outer  map[string]string
	used   map[string]bool
	stages []*stage
	*stage // the current one
}

func newReader(opt Options, escape rune) *reader {
	return &reader{
		opt: opt, lex: shell.NewLex(escape), outer: platform(), budget: expansionBudget{limit: float64(opt.MaxBytes)},
		stage: newStage(), used: map[string]bool{}, escape: string(escape)[0],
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
	d.dropHidden(0, 0)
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
			return nil, notUTF8(s.Line, s.Args[bad])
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

// global expands a word that sees only the ARGs before FROM.
func (d *reader) global(word string, line int) (string, error) {
	return d.budget.process(d.lex, word, line, func(name string) (string, bool) {
		text, set := d.outer[name]
		return text, set
	})
}

// globalArg processes an ARG before FROM.
func (d *reader) globalArg(c *instructions.ArgCommand, line int) (err error) {
	for _, a := range c.Args {
		d.used[a.Key] = true
		if given, set := d.opt.Args[a.Key]; set {
			d.outer[a.Key] = given
		} else if a.Value != nil {
			if d.outer[a.Key], err = d.global(*a.Value, line); err != nil {
				return err
			}
		}
	}
	return nil
}

// arg processes an ARG in a stage. As in BuildKit, one with a value hides an earlier ENV during the build.
func (d *reader) arg(c *instructions.ArgCommand, line int) (err error) {
	for _, a := range c.Args {
		if d.used[a.Key] = true; !slices.Contains(d.declared, a.Key) {
			d.declared = append(d.declared, a.Key)
		}
		d.budget.used += float64(len(d.declared))
		v := variable{isArg: true}
		var set bool
		switch v.text, set = d.opt.Args[a.Key]; {
		case set:
		case a.Value == nil:
			v.text, set = d.outer[a.Key]
		default:
			if v.value, err = d.evaluate(*a.Value, false, line); err != nil {
				return err
			}
			set = true
		}
		if v.deferred {
			v.stored = d.store(a.Key, v.arg, line)
		}
		if set {
			d.vars[a.Key] = v
		}
	}
	return nil
}

func (d *reader) setEnv(c *instructions.EnvCommand, line int) error {
	var args []string
	set := map[string]variable{}
	for _, kv := range c.Env { // each sees the variables as they were before the line
		name, nameErr := d.early(kv.Key, line)
		v, err := d.evaluate(kv.Value, false, line)
		if err := cmp.Or(nameErr, err); err != nil {
			return err
		}
		args, set[name] = append(args, name, v.arg), variable{value: v}
	}
	maps.Copy(d.vars, set)
	d.step(line, Env, args...)
	return nil
}

func (d *reader) workDir(c *instructions.WorkdirCommand, line int) error {
	dir, err := d.word(c.Path, line)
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
	name, err := d.word(c.User, line)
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
