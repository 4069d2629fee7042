package recipe

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	mode "github.com/tonistiigi/dchapes-mode"
)

// instruction processes one Dockerfile instruction.
func (d *reader) instruction(in any, line int) error {
	switch c := in.(type) {
	case *instructions.Stage:
		return d.startStage(c, line)
	case *instructions.ArgCommand:
		if !d.from {
			return d.globalArg(c, line)
		}
		return d.arg(c, line)
	}
	if !d.from {
		if !d.opt.FromTemplate {
			return lineError(line, "an instruction before FROM; only ARG is allowed there")
		}
		d.begin()
	}
	defer d.dropHidden(len(d.hidden), line) // only those of ARGs outlive their instruction
	switch c := in.(type) {
	case *instructions.EnvCommand:
		return d.setEnv(c, line)
	case *instructions.RunCommand:
		return d.run(c, line)
	case *instructions.CopyCommand:
		return d.copy(c, line)
	case *instructions.AddCommand:
		return d.add(c, line)
	case *instructions.WorkdirCommand:
		return d.workDir(c, line)
	case *instructions.UserCommand:
		return d.setUser(c, line)
	case *instructions.ShellCommand:
		d.shell = c.Shell
	case *instructions.CmdCommand:
		d.cmd = &c.ShellDependantCmdLine
	case *instructions.EntrypointCommand:
		d.entry = &c.ShellDependantCmdLine // an earlier CMD stays: Docker resets only the base image's
	case instructions.Command:
		d.warn(line, "%s has no effect on a template and is ignored", strings.ToUpper(c.Name()))
	}
	return nil
}

// echoLikeSh makes bash's echo expand \n and other escapes if the image's sh does. Builds use bash, as at E2B, but Docker uses sh.
const echoLikeSh = `[ "$(/bin/sh -c 'echo "\t"')" = '\t' ] || shopt -s xpg_echo 2>/dev/null` + "\n"

var echoWithEscape = regexp.MustCompile(`(?s)\becho\b.*\\[abcefnrtv0\\]`)

// WithEchoOfSh returns a command whose echo treats escapes as the image's sh does.
func WithEchoOfSh(command string) string {
	if echoWithEscape.MatchString(command) {
		return echoLikeSh + command
	}
	return command
}

func (d *reader) run(c *instructions.RunCommand, line int) error {
	mounts, err := d.runFlags(c, line)
	if err != nil {
		return err
	}
	command, err := d.commandLine(c.ShellDependantCmdLine, line)
	if err != nil {
		return err
	}
	if strings.TrimSpace(command) == "" {
		return lineError(line, "RUN without a command")
	}
	if c.PrependShell && d.shell == nil {
		command = WithEchoOfSh(command)
	}
	kind := Run
	if len(mounts) > 0 {
		kind = RunMount
	}
	d.step(line, kind, append([]string{d.withArguments(command), ""}, mounts...)...)
	return nil
}

// runFlags returns the mounts of a RUN, and rejects unsupported flags.
func (d *reader) runFlags(c *instructions.RunCommand, line int) (mounts []string, err error) {
	err = c.Expand(func(word string) (string, error) {
		if v, err := d.evaluate(word, false, line); err != nil || v.needs != "" { // only a target can be deferred
			return v.arg, err
		}
		text, err := d.early(word, line)
		return literal(text), err
	})
	if err != nil {
		return nil, lineError(line, "%v", err)
	}
	if n := instructions.GetNetwork(c); n != "" && n != instructions.NetworkDefault {
		return nil, lineError(line, "RUN --network=%s is not supported: every step runs with the network of a sandbox", n)
	}
	for _, m := range instructions.GetMounts(c) {
		arg, err := d.mount(m, line)
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, arg)
	}
	return mounts, nil
}

// bashVariables are set by bash itself, whatever its environment. Docker's shell is sh, which does not set them.
var bashVariables = []string{"UID", "EUID", "PPID", "GROUPS", "SECONDS", "RANDOM"} //nolint:gochecknoglobals // a table, never written

// withArguments exports the build arguments to a command without persisting them in the template.
func (d *reader) withArguments(command string) string {
	var exported, given strings.Builder
	assign := func(to *strings.Builder, name string) {
		if v := d.vars[name]; v.deferred {
			to.WriteString(" " + name + `="$` + v.stored + `"`)
		} else {
			to.WriteString(" " + name + "=" + Quote(v.text))
		}
	}
	d.budget.used += float64(variableCost * len(d.declared))
	for _, name := range d.declared {
		if d.vars[name].isArg && !slices.Contains(bashVariables, name) {
			assign(&exported, name)
		}
	}
	for _, name := range bashVariables {
		if v, set := d.vars[name]; set && (v.isArg || !v.deferred) {
			assign(&given, name)
		}
	}
	if given.Len() > 0 {
		command = "env" + given.String() + " /bin/sh -c " + Quote(command)
	}
	if exported.Len() > 0 {
		command = "export" + exported.String() + "\n" + command
	}
	return command
}

// commandLine returns the instruction's command as shell text.
func (d *reader) commandLine(c instructions.ShellDependantCmdLine, line int) (string, error) {
	if !c.PrependShell { // the exec form
		if len(c.Files) > 0 {
			return "", lineError(line, "a here-document with the exec form; write the command without [ ]")
		}
		return join(c.CmdLine), nil
	}
	command := strings.Join(c.CmdLine, " ")
	if len(c.Files) > 0 {
		command = hereDocument(command, c.Files)
	}
	if d.shell != nil && strings.TrimSpace(command) != "" {
		return join(append(slices.Clip(d.shell), command)), nil
	}
	return command, nil
}

// hereDocument appends the bodies of here-documents to a command. A here-document without a command is the script itself, and may have a
// shebang line.
func hereDocument(command string, files []instructions.ShellInlineFile) string {
	alone := parser.MustParseHeredoc(command) != nil
	if !alone {
		var b strings.Builder
		b.WriteString(command)
		for _, f := range files {
			b.WriteString("\n" + f.Data + f.Name)
		}
		return b.String()
	}
	text := files[0].Data
	if files[0].Chomp {
		text = parser.ChompHeredocContent(text)
	}
	if !strings.HasPrefix(text, "#!") {
		return text
	}
	return `script=$(mktemp) && printf %s ` + Quote(text) + ` > "$script" && chmod 755 "$script" && "$script" && rm "$script"`
}

// startCommand returns the command that Docker would run in a container of the image.
func (d *reader) startCommand() string {
	switch {
	case d.entry != nil && d.cmd != nil && !d.entry.PrependShell && !d.cmd.PrependShell:
		return join(append(slices.Clip(d.entry.CmdLine), d.cmd.CmdLine...))
	case d.entry != nil && d.entry.PrependShell, d.entry != nil && d.cmd == nil:
		return d.start(d.entry)
	case d.entry != nil: // a shell-form CMD becomes the arguments /bin/sh -c COMMAND
		return join(append(slices.Clip(d.entry.CmdLine), "/bin/sh", "-c", strings.Join(d.cmd.CmdLine, " ")))
	case d.cmd != nil:
		return d.start(d.cmd)
	}
	return ""
}

func (d *reader) start(c *instructions.ShellDependantCmdLine) string {
	text, err := d.commandLine(*c, 0)
	if err != nil {
		return "" // CMD and ENTRYPOINT have no here-documents
	}
	return text
}

func (d *reader) copy(c *instructions.CopyCommand, line int) error {
	if c.Parents {
		return lineError(line, "COPY --parents is not supported; copy each directory to its own destination")
	}
	return d.files(copied{SourcesAndDest: c.SourcesAndDest, owner: c.Chown, mode: c.Chmod, exclude: c.ExcludePatterns, line: line, from: c.From})
}

func (d *reader) add(c *instructions.AddCommand, line int) error {
	local := instructions.SourcesAndDest{DestPath: c.DestPath, SourceContents: c.SourceContents}
	for _, word := range c.SourcePaths {
		src, err := d.evaluate(word, false, line)
		if err != nil {
			return err
		}
		if !strings.Contains(src.text, "://") && !strings.HasPrefix(src.text, "git@") {
			local.SourcePaths = append(local.SourcePaths, word)
		} else if err := d.download(c, src, line); err != nil {
			return err
		}
	}
	unpack := valueOr(c.Unpack, true)
	return d.files(copied{SourcesAndDest: local, owner: c.Chown, mode: c.Chmod, exclude: c.ExcludePatterns, line: line, add: unpack})
}

// copied is a COPY or an ADD.
type copied struct {
	instructions.SourcesAndDest
	owner, mode string
	from        string // a stage or an image; empty for the build context
	exclude     []string
	line        int
	add         bool
}

// files adds one step for each source.
func (d *reader) files(c copied) error {
	octal, symbolic, err := d.permissions(c.mode, c.line)
	if err != nil {
		return err
	}
	owner, err := d.word(c.owner, c.line)
	if err != nil {
		return err
	}
	dest, err := d.evaluate(c.DestPath, false, c.line)
	if err != nil {
		return err
	}
	if dest.arg == "" {
		return lineError(c.line, "COPY to an empty destination; expected a path, such as /app/")
	}
	for _, pattern := range c.exclude {
		if strings.Contains(pattern, "$") {
			d.warn(c.line, "--exclude=%s: variables are not replaced there, as with Docker", pattern)
		}
	}
	sources, err := d.sources(c)
	if err != nil {
		return err
	}
	if len(sources) > 1 && !isDir(dest.arg) && !isDir(dest.text) {
		return lineError(c.line, "several sources are copied to %q: expected a directory, %q", dest.arg, dest.arg+"/")
	}
	for _, src := range sources {
		src.Mode = symbolic
		step := Step{Type: Copy, Args: []string{literal(src.Path + src.Name), dest.arg, owner, octal}}
		if err := d.planCopy(Planned{Step: step, Line: c.line, Source: src}, c.from); err != nil {
			return err
		}
		if src.text.deferred { // the copy has created the file with its owner and mode
			d.step(c.line, Run, fmt.Sprintf(`dest=%s; [ ! -d "$dest" ] || dest="$dest"/%s; printf %%s %s >"$dest"`,
				d.forShell(dest, c.line), Quote(src.Name), d.forShell(src.text, c.line)), "root")
		}
	}
	return nil
}

// planCopy adds a copy from the build context, or from a stage or an image.
func (d *reader) planCopy(p Planned, from string) error {
	if src := p.Source; from != "" && src.Name == "" {
		if len(src.Exclude) > 0 || src.Mode != "" {
			return lineError(p.Line, "COPY --from supports neither --exclude nor a symbolic --chmod; change the files with RUN")
		}
		origin, err := d.origin(from, p.Line)
		if err != nil {
			return err
		}
		p.Args[0] = src.Path
		p.Type, p.Args, p.Source = CopyFrom, append(p.Args, origin), nil
	}
	d.plan(p)
	return nil
}

func (d *reader) sources(c copied) ([]*Source, error) {
	var out []*Source
	for _, word := range c.SourcePaths {
		p, err := d.early(word, c.line)
		if err != nil {
			return nil, err
		}
		// As in Docker, paths cannot escape the context: / and .. resolve to its root.
		at := cmp.Or(strings.TrimPrefix(path.Clean("/"+p), "/"), ".")
		out = append(out, &Source{Path: at, Add: c.add, Exclude: c.exclude})
	}
	for _, f := range c.SourceContents {
		if f.Path == "" || strings.Contains(f.Path, "/") || isPattern(f.Path) || f.Path == "." || f.Path == ".." {
			return nil, lineError(c.line, "here-document %q: expected a plain file name", f.Path)
		}
		v := value{text: f.Data}
		if f.Expand {
			var err error
			if v, err = d.evaluate(f.Data, true, c.line); err != nil {
				return nil, err
			}
		}
		out = append(out, &Source{Name: f.Path, Content: []byte(v.text), text: v})
	}
	return out, nil
}

func isDir(dest string) bool {
	return strings.HasSuffix(dest, "/") || dest == "." || dest == ".." || strings.HasSuffix(dest, "/.") || strings.HasSuffix(dest, "/..")
}

// permissions parses --chmod. An octal mode becomes an argument of the step, and a symbolic one such as u+x is applied to the files.
func (d *reader) permissions(word string, line int) (octal, symbolic string, err error) {
	text, err := d.early(word, line)
	if err != nil || text == "" {
		return "", "", err
	}
	n, err := strconv.ParseUint(text, 8, 16)
	if err == nil && n <= 0o7777 {
		return fmt.Sprintf("%04o", n), "", nil
	}
	if _, err := mode.ParseWithUmask(text, 0); err != nil || strings.ContainsAny(text, "0123456789") {
		return "", "", lineError(line, "--chmod=%s: expected octal digits, such as 755, or changes, such as u+x,go-w", text)
	}
	return "", text, nil
}

// join quotes arguments as one shell command line.
func join(args []string) string {
	quoted := make([]string, 0, len(args))
	for _, a := range args {
		quoted = append(quoted, Quote(a))
	}
	return strings.Join(quoted, " ")
}

// ExecForm returns the arguments of a command that is only a list of words as Quote writes them. It returns nil if the command needs a shell.
func ExecForm(command string) []string {
	words := quotedWord.FindAllString(command, -1)
	for i, word := range words {
		words[i] = strings.ReplaceAll(strings.TrimSuffix(strings.TrimPrefix(word, "'"), "'"), `'\''`, "'")
	}
	if join(words) != command {
		return nil
	}
	return words
}

var quotedWord = regexp.MustCompile(`'[^']*'(?:\\''[^']*')*|\S+`)

// Quote quotes s as one shell word.
func Quote(s string) string {
	plain := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("_-./:=@%+,", r)
	}
	if s != "" && strings.IndexFunc(s, func(r rune) bool { return !plain(r) }) < 0 {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
