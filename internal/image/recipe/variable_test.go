package recipe

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/moby/buildkit/frontend/dockerfile/shell"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
)

// outcome is what the variables of a Dockerfile decide.
type outcome struct {
	Env   map[string]string
	Files []string // the here-documents
}

// lexerEnv is a shell.EnvGetter.
type lexerEnv map[string]string

func (lexerEnv) Keys() []string { return nil }

func (e lexerEnv) Get(name string) (string, bool) {
	text, set := e[name]
	return text, set
}

// byBuildKit processes one stage with BuildKit's parser and lexer, and with the image's variables at hand.
func byBuildKit(text string, image map[string]string) (out outcome, err error) {
	ast, err := parser.Parse(strings.NewReader(text))
	if err != nil {
		return out, err
	}
	stages, _, err := instructions.Parse(ast.AST, nil)
	if err != nil {
		return out, err
	}
	env, words, heredocs := lexerEnv(maps.Clone(image)), shell.NewLex(ast.EscapeToken), shell.NewLex('\\')
	out.Env, heredocs.SkipProcessQuotes = maps.Clone(image), true
	with := func(lex *shell.Lex) instructions.SingleWordExpander {
		return func(word string) (string, error) {
			text, _, err := lex.ProcessWord(word, env)
			return text, err
		}
	}
	for _, in := range stages[0].Commands {
		switch c := in.(type) {
		case *instructions.ArgCommand:
			if err = c.Expand(with(words)); c.Args[0].Value != nil {
				env[c.Args[0].Key] = *c.Args[0].Value
			}
		case *instructions.EnvCommand:
			err = c.Expand(with(words))
			for _, kv := range c.Env {
				env[kv.Key], out.Env[kv.Key] = kv.Value, kv.Value
			}
		case *instructions.CopyCommand:
			err = c.ExpandRaw(with(heredocs))
			out.Files = append(out.Files, c.SourceContents[0].Data)
		}
		if err != nil {
			return out, err
		}
	}
	return out, nil
}

// byRecipe parses without the image's variables, and then follows the steps as a build does.
func byRecipe(text string, image map[string]string) (out outcome, err error) {
	d, err := ParseDockerfile([]byte(text), Options{})
	if err != nil {
		return out, err
	}
	g := types.GuestSettings{Env: image}
	for _, p := range d.Steps {
		switch p.Type {
		case Copy:
			out.Files = append(out.Files, string(p.Source.Content))
		case Run: // it writes a deferred here-document
			_, name, _ := strings.Cut(p.Args[0], `printf %s "$`)
			name, _, _ = strings.Cut(name, `"`)
			out.Files[len(out.Files)-1] = g.Env[name]
		default:
			if g, err = After(g, p.Step); err != nil {
				return out, err
			}
		}
	}
	out.Env = g.Env
	return out, nil
}

var substitution = regexp.MustCompile(`\$\{\w+/`)

// compareWithBuildKit reports whether the Dockerfile is valid.
func compareWithBuildKit(t *testing.T, text string, image map[string]string) bool {
	t.Helper()
	want, wantErr := byBuildKit(text, image)
	got, err := byRecipe(text, image)
	if wantErr != nil { // the lexer also expands the operands that it does not use, and rejects more
		if err == nil && !strings.ContainsAny(text, "?#%/") {
			t.Fatalf("%s\nwith %q was accepted; want %v", text, image, wantErr)
		}
		return false
	}
	if err != nil && strings.Contains(err.Error(), "becomes longer") && len(substitution.FindAllString(text, -1)) > 1 {
		return false // the budget assumes that substitutions multiply each other
	}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Fatalf("%s\nwith %q: %v (-BuildKit +got):\n%s", text, image, err, diff)
	}
	return true
}

func TestExpansionsOfReports(t *testing.T) {
	image := map[string]string{"P": "/py", "V": "3.15.1", "E": ""}
	for _, text := range []string{
		`ENV P="/x${P:+:$P}"`, `ENV P=/x:${P:-}`, `ENV P=${P_EXTRA}:${P}`, `ENV A=${V%.*} B=${V//./_} C=${E-unset} D=${N-unset}`,
		"ARG OLD=$P\nENV P=/new\nENV Q=$OLD",
		"ARG PORT=8080\nCOPY <<EOF f\nhost \\$host; port '$PORT';\n# don't\nEOF", "COPY <<EOF f\n$P $host \"${V%%.*}\"\nEOF",
	} {
		if !compareWithBuildKit(t, "FROM a\n"+text+"\n", image) {
			t.Errorf("BuildKit rejects %s", text)
		}
	}
}

// generator writes random Dockerfiles over a few variables.
type generator struct{ *rand.Rand }

func (g generator) pick(from ...string) string { return from[g.IntN(len(from))] }

func (g generator) name() string { return g.pick("A", "AB", "B", "C") }

func (g generator) word(depth int) string {
	var b strings.Builder
	for range g.IntN(4) {
		switch n := g.IntN(12); {
		case n < 3:
			b.WriteString(g.pick("a", "b.c", "/", ":", "*", "#", "é", "{", "<<"))
		case n == 3:
			b.WriteString(g.pick(`\$`, `\\`, `\"`, `\'`, `\}`, `\a`, "`$", "'$A}'", `'\'`, `"'"`, `"\a"`, "$$", "$1", "$.", "}"))
		case n < 7 || depth == 0:
			fmt.Fprintf(&b, g.pick("$%s", "${%s}"), g.name())
		case n == 7:
			fmt.Fprintf(&b, `"%s"`, g.word(depth-1))
		case n == 8:
			fmt.Fprintf(&b, "${%s%s%s/%s}", g.name(), g.pick("/", "//"), g.word(depth-1), g.word(depth-1))
		default:
			fmt.Fprintf(&b, "${%s%s%s}", g.name(), g.pick(":-", ":-", "-", ":+", ":+", "+", "#", "##", "%", "%%", "?", ":?"), g.word(depth-1))
		}
	}
	return b.String()
}

func (g generator) dockerfile() string {
	lines := []string{g.pick("", "", "# escape=`\n") + "FROM a"}
	for range 1 + g.IntN(4) {
		lines = append(lines, g.pick(
			"ARG "+g.name(),
			fmt.Sprintf("ARG %s=%s", g.name(), g.word(2)),
			fmt.Sprintf("ENV %s=%s %s=%s", g.name(), g.word(2), g.name(), g.word(1)),
			fmt.Sprintf("COPY %s f\n%s %s\n\t%s\nEOF", g.pick("<<EOF", "<<-EOF", "<<'EOF'"), g.word(2), g.pick("", "don't"), g.word(1)),
		))
	}
	return strings.Join(lines, "\n") + "\n"
}

func TestExpansionsMatchBuildKit(t *testing.T) {
	const rounds = 3000
	seed := seedtest.Seed(t, "TEST_SEED")
	g, valid := generator{rand.New(rand.NewPCG(seed, 0))}, 0
	for range rounds {
		image := map[string]string{"OTHER": "1"}
		for range g.IntN(4) {
			image[g.name()] = g.pick("", "a/b.c:a", `$A\`, `it's "}"`)
		}
		if compareWithBuildKit(t, g.dockerfile(), image) {
			valid++
		}
	}
	if valid < rounds/4 {
		t.Errorf("only %d of %d Dockerfiles were valid", valid, rounds)
	}
}
