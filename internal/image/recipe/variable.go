package recipe

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/moby/buildkit/frontend/dockerfile/shell"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// hiddenPrefix starts the names of the variables in which a build stores values that depend on the base image. An ENV step with an empty
// argument deletes such a variable.
const hiddenPrefix = "CLOISTER_ARG_"

// value is an expanded word. The parser does not know the variables of the base image, so a word that refers to one is deferred to the build.
type value struct {
	// text is the result. If the word is deferred, it assumes that the image sets no variable.
	text string
	// arg is the word as a step's argument, for Expand.
	arg      string
	deferred bool
	// assumes is a variable that only the image could set. needs is one for which the word has no default either.
	assumes, needs string
}

// variable is an ARG or ENV with a value.
type variable struct {
	value
	// stored is the build's variable that has a deferred value.
	stored string
	isArg  bool
}

// isDeferred reports whether only the build knows the value of a variable.
func (d *reader) isDeferred(name string) bool {
	if v, set := d.vars[name]; set {
		return v.deferred
	}
	return isName(name) && (name == "PATH" || d.image != "scratch" || d.opt.FromTemplate)
}

// evaluate expands a word after FROM, or a here-document, with the options that BuildKit gives its lexer.
func (d *reader) evaluate(word string, heredoc bool, line int) (v value, err error) {
	if !utf8.ValidString(word) {
		return v, notUTF8(line, word)
	}
	t := &translation{reader: d, lex: d.lex, line: line, optional: map[string]bool{}}
	s := wordScanner{rest: word, escape: d.escape, heredoc: heredoc}
	if heredoc {
		t.lex, s.escape = shell.NewLex('\\'), '\\'
		t.lex.SkipProcessQuotes = true
	}
	parts := s.parts(0, false)
	if s.deepest > maxNesting {
		return v, lineError(line, "%.200q: variables are nested more than %d deep", word, maxNesting)
	}
	text, err := d.budget.process(t.lex, word, line, d.lookup)
	if s.invalid || !slices.ContainsFunc(parts, t.hasDeferred) {
		return value{text: text, arg: literal(text)}, err
	}
	arg := t.write(parts, literal)
	t.result.text, t.result.arg = text, arg
	if !t.result.deferred { // only in an operand that is not used
		t.result.text, err = Expand(arg, types.GuestSettings{})
		t.err = cmp.Or(t.err, err)
	} else if err != nil { // as for ${NAME:?}, the image may supply what is missing
		t.result.needs = cmp.Or(t.result.needs, t.first)
	}
	return t.result, cmp.Or(t.err, d.budget.check(line))
}

func (d *reader) lookup(name string) (string, bool) {
	v, set := d.vars[name]
	return v.text, set
}

// word expands a step's argument.
func (d *reader) word(word string, line int) (string, error) {
	v, err := d.evaluate(word, false, line)
	return v.arg, err
}

// early expands a word that is needed before the build starts.
func (d *reader) early(word string, line int) (string, error) {
	v, err := d.evaluate(word, false, line)
	switch {
	case err != nil:
		return "", err
	case v.needs != "":
		return "", lineError(line, "%.200q: %s is not set by an earlier ARG or ENV; variables of the base image are not available here", word, v.needs)
	case v.assumes != "":
		d.warn(line, "%.200q: %s counts as unset, because variables of the base image are not available here", word, v.assumes)
	}
	return v.text, nil
}

// store adds a step that stores an argument in a hidden variable, and returns its name. That ends with the given name, so that logs still mask
// a credential.
func (d *reader) store(name, arg string, line int) string {
	hidden := fmt.Sprint(hiddenPrefix, len(d.hidden))
	if isName(name) {
		hidden += "_" + name
	}
	d.hidden = append(d.hidden, hidden)
	d.step(line, Env, hidden, arg)
	return hidden
}

// dropHidden adds the steps that delete all hidden variables except the first keep.
func (d *reader) dropHidden(keep, line int) {
	for names := range slices.Chunk(d.hidden[keep:], maxArgs/2) {
		var args []string
		for _, name := range names {
			args = append(args, name, "")
		}
		d.step(line, Env, args...)
	}
	d.hidden = d.hidden[:keep]
}

// forShell returns a value as one word of a RUN step.
func (d *reader) forShell(v value, line int) string {
	if v.deferred {
		return `"$` + d.store("", v.arg, line) + `"`
	}
	return Quote(v.text)
}

// translation rewrites a word for Expand. It inserts the known values, and retains the deferred references with their modifiers.
type translation struct {
	*reader
	lex  *shell.Lex
	line int
	// optional has the variables that the word has used with a modifier.
	optional map[string]bool
	// first is the first deferred variable.
	first  string
	result value
	err    error
}

// write translates parts. quote protects literal text.
func (t *translation) write(parts []part, quote func(string) string) string {
	var b strings.Builder
	for _, p := range parts {
		switch {
		case !p.isReference:
			b.WriteString(quote(p.text))
		case t.hasDeferred(p):
			b.WriteString(t.reference(p, quote))
		default:
			text, err := t.budget.process(t.lex, p.text, t.line, t.lookup)
			t.err = cmp.Or(t.err, err)
			b.WriteString(quote(text))
		}
	}
	return b.String()
}

func (t *translation) hasDeferred(p part) bool {
	return p.isReference && (t.isDeferred(p.name) || slices.ContainsFunc(slices.Concat(p.operands...), t.hasDeferred))
}

// reference translates a reference whose variable or operand is deferred.
func (t *translation) reference(p part, quote func(string) string) string {
	v, set := t.vars[p.name]
	name, kind := cmp.Or(v.stored, p.name), strings.TrimPrefix(p.operator, ":")
	switch hasValue := set && (v.text != "" || kind == p.operator); {
	case t.isDeferred(p.name):
		t.noteDeferred(p)
	case kind == "-" && !hasValue, kind == "+" && hasValue:
		return t.write(p.operands[0], quote)
	case kind == "-", kind == "+", kind == "?" && hasValue:
		return quote(v.text)
	default:
		name = t.store(p.name, literal(v.text), t.line)
	}
	var operands []string
	for i, operand := range p.operands {
		if i < len(p.operands)-1 { // a slash would end this one, and "//" is an operator
			operands = append(operands, "''"+t.write(operand, func(s string) string { return quoteOperand(s, "/") }))
		} else {
			operands = append(operands, t.write(operand, func(s string) string { return quoteOperand(s, "") }))
		}
	}
	return "${" + name + p.operator + strings.Join(operands, "/") + "}"
}

// noteDeferred records what the result's text assumes about a deferred variable.
func (t *translation) noteDeferred(p part) {
	t.optional[p.name] = t.optional[p.name] || strings.ContainsAny(p.operator, "-+")
	v, set := t.vars[p.name]
	if !set && !slices.Contains(t.declared, p.name) {
		if v.assumes = p.name; !t.optional[p.name] {
			v.needs = p.name
		}
	}
	r := &t.result
	t.first = cmp.Or(t.first, p.name)
	r.deferred, r.assumes, r.needs = true, cmp.Or(r.assumes, v.assumes), cmp.Or(r.needs, v.needs)
}

// literal escapes s so that Expand leaves it unchanged.
func literal(s string) string { return strings.NewReplacer(`\`, `\\`, "$", `\$`).Replace(s) }

// quoteOperand is literal for the operand of a modifier. It also protects the characters of special.
func quoteOperand(s, special string) string {
	if !strings.ContainsAny(s, `\${}'"`+special) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'"'"'`) + "'"
}

func isName(s string) bool { return s != "" && nameLength(s) == len(s) }

func notUTF8(line int, text string) error {
	return lineError(line, "%.200q is not UTF-8; save the Dockerfile as UTF-8", text)
}
