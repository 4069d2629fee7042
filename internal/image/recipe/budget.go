package recipe

import (
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/shell"
)

// variableCost is the cost, in bytes, of copying or visiting one variable.
const variableCost = 16

// expansionBudget limits how much a Dockerfile can grow through variable expansion. Forty lines of ARG A=$A$A would otherwise exhaust
// memory.
type expansionBudget struct {
	// limit and used are in bytes. A limit of 0 means unlimited.
	limit, used float64
}

func (a *expansionBudget) spent() bool { return a.limit > 0 && a.used > a.limit }

func (a *expansionBudget) check(line int) error {
	if !a.spent() {
		return nil
	}
	return lineError(line, "variable expansion may grow it beyond %.0f MiB; build it with `cloister template build`", a.limit/(1<<20))
}

// process expands the variables in a word of a Dockerfile.
func (a *expansionBudget) process(lex *shell.Lex, word string, line int, lookup func(string) (string, bool)) (string, error) {
	out, err := a.expand(lex, word, lookup)
	if err := a.check(line); err != nil {
		return "", err
	}
	if err != nil {
		return "", lineError(line, "%.200q: %.400v", word, err)
	}
	return out, nil
}

// expand returns the lexer's result, which is wrong once the budget is spent.
func (a *expansionBudget) expand(lex *shell.Lex, word string, lookup func(string) (string, bool)) (string, error) {
	out, _, err := lex.ProcessWord(word, &metered{lookup: lookup, word: word, of: a, size: float64(len(word)), growth: 1, reads: map[string]int{}})
	return out, err
}

// metered supplies the variables for one word until the budget is spent.
type metered struct {
	lookup func(string) (string, bool)
	word   string
	of     *expansionBudget
	// The expanded word has at most size times growth bytes.
	size, growth float64
	reads        map[string]int
}

// Keys is not called by the lexer.
func (*metered) Keys() []string { return nil }

func (m *metered) Get(name string) (string, bool) {
	if m.of.spent() {
		return "", true
	}
	value, set := m.lookup(name)
	n := float64(len(value))
	m.size += n
	m.of.used += n + float64(len(m.word))
	uses := func(operator string) int { return strings.Count(m.word, "${"+name+operator) }
	if m.reads[name]++; m.reads[name] <= uses("/") { // a substitution can replace each byte of the value with the rest of the word
		m.growth *= n + 1
	}
	if m.growth > 1 {
		m.of.used += m.size * m.growth
	}
	if uses("#")+uses("%") > 0 { // prefix and suffix removal compare each byte with it
		m.of.used += m.size * m.growth * n
	}
	if m.of.spent() {
		return "", true
	}
	return value, set
}
