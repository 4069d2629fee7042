package recipe

import (
	"regexp"
	"slices"
	"strings"
)

// part is a piece of a word: literal text, or a reference to a variable.
type part struct {
	// text is the literal without its quotes and escapes, or the source of the reference.
	text        string
	isReference bool
	// operator is empty or a modifier, such as ":-" or "//". It has one operand, or two for a substitution.
	name, operator string
	operands       [][]part
}

var referenceStart = regexp.MustCompile(`^\$(?:\{(\p{Nd}+|[@*#?$!-]|[\pL\p{Nd}_]+)(\}|:?[-+?]|[#%]|//?)|(\p{Nd}+|[@*#?$!-]|[\pL\p{Nd}_]+))`)

var newModifier = regexp.MustCompile(`\$\{\w+(:?\?|[-+#%/])`)

// HasNewModifiers reports whether the node must expand other modifiers than :- and :+ in a step. They need types.FeatureModifiers.
func (s Step) HasNewModifiers() bool {
	args := s.Args
	switch s.Type {
	case Run: // its shell expands the command
		return false
	case RunMount:
		args = args[min(runArgs, len(args)):]
	}
	return slices.ContainsFunc(args, newModifier.MatchString)
}

// wordScanner splits a word as BuildKit's lexer reads it. The lexer can only expand whole words, and some variables are not known until the
// build runs. TestExpansionsMatchBuildKit compares the two.
type wordScanner struct {
	rest   string
	escape byte
	// heredoc means that quotes are ordinary characters.
	heredoc bool
	// depth is the current nesting of references, and deepest its maximum.
	depth, deepest int
	// invalid means that the syntax is wrong.
	invalid bool
}

// parts reads up to and including stop, which is 0 for the end of the word. A pattern retains its escape characters.
func (s *wordScanner) parts(stop byte, pattern bool) (out []part) {
	var text []byte
	var quote byte
	for s.rest != "" {
		if s.rest[0] == '$' && quote != '\'' {
			if ref, ok := s.reference(); ok {
				out, text = append(out, part{text: string(text)}, ref), nil
				continue
			}
		}
		c := s.rest[0]
		s.rest = s.rest[1:]
		switch {
		case quote == 0 && c == stop:
			return append(out, part{text: string(text)})
		case !s.heredoc && (c == quote || quote == 0 && (c == '\'' || c == '"')):
			quote ^= c
		case c == s.escape && quote != '\'':
			if pattern {
				text = append(text, c)
			}
			text = append(text, s.escaped(quote)...)
		default:
			text = append(text, c)
		}
	}
	s.invalid = s.invalid || stop != 0 || quote != 0
	return append(out, part{text: string(text)})
}

// escaped returns what an escape character that was just read stands for.
func (s *wordScanner) escaped(quote byte) (text string) {
	if s.rest == "" {
		return ""
	}
	if c := s.rest[0]; quote != 0 && c != quote && c != '$' && c != s.escape {
		return string(s.escape)
	}
	text, s.rest = s.rest[:1], s.rest[1:]
	return text
}

// reference reads the reference at the start of the rest, if there is one.
func (s *wordScanner) reference() (part, bool) {
	source, m := s.rest, referenceStart.FindStringSubmatch(s.rest)
	if m == nil || s.deepest > maxNesting {
		s.invalid = s.invalid || strings.HasPrefix(s.rest, "${")
		return part{}, false
	}
	p := part{isReference: true, name: m[1] + m[3], operator: strings.TrimSuffix(m[2], "}")}
	s.rest = s.rest[len(m[0]):]
	if p.operator != "" {
		s.depth++
		s.deepest = max(s.deepest, s.depth)
		if p.operator[0] == '/' {
			p.operands = append(p.operands, s.parts('/', true))
		}
		p.operands = append(p.operands, s.parts('}', strings.ContainsAny(p.operator, "#%/")))
		s.depth--
	}
	p.text = source[:len(source)-len(s.rest)]
	return p, true
}
