package command

import (
	"io"
	"strings"
	"testing"
	"text/tabwriter"
)

func printed(t *testing.T, text string) string {
	t.Helper()
	var out strings.Builder
	app := &App{Out: &out, Output: FormatTable}
	if err := app.Print(nil, func(w io.Writer) {
		for line := range strings.Lines(text) {
			_, _ = io.WriteString(w, line)
		}
	}); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestTablesAlignByDisplayWidth(t *testing.T) {
	for name, columns := range map[string]int{
		"山田 太郎": 9, "김민준": 6, "\u1100\u1175\u11b7": 2, "ＡＢ": 4, "ﾔﾏ": 2, "🐍": 2, "Łukasz": 6, "Zoe\u0308": 3, "a\u200cb": 2,
	} {
		want := "PARTICIPANT  STATE\n" + name + strings.Repeat(" ", 13-columns) + "running\n"
		if got := printed(t, "PARTICIPANT\tSTATE\n"+name+"\trunning\n"); got != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
	}
}

func TestASCIITablesMatchTabwriter(t *testing.T) {
	for _, text := range []string{"", "a", "a\tb\nlong\t\n\nc\td", "a\tlong\tc\nlong\tlonger still\nd\te\tf\n", "\t\ta\n\tb\tc\ntitle\nd\te\n"} {
		var want strings.Builder
		w := tabwriter.NewWriter(&want, 0, 4, 2, ' ', 0)
		_, _ = io.WriteString(w, text)
		if err, got := w.Flush(), printed(t, text); err != nil || got != want.String() {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want.String())
		}
	}
}
