package recipe

import (
	"strings"
	"testing"
)

func TestStages(t *testing.T) {
	const text = "FROM x AS a\nRUN one\nFROM scratch AS unused\nFROM a AS b\nRUN two\nFROM y AS c\nCOPY --from=B /f /\nFROM y\nCOPY --from=c g /\nCOPY --from=z h /\n"
	for target, want := range map[string]string{
		"b": "x; RUN one; RUN two",
		"":  "y; STAGE 2 docker://x; RUN one; RUN two; STAGE 3; COPY_FROM f / 2; STAGE z docker://z; STAGE (final); COPY_FROM g / 3; COPY_FROM h / z",
	} {
		d, err := ParseDockerfile([]byte(text), Options{Target: target})
		if err != nil {
			t.Fatal(err)
		}
		got := []string{d.Image}
		var steps []Step
		for _, s := range d.Steps {
			if steps = append(steps, s.Step); s.Line > 0 {
				got = append(got, strings.Join(strings.Fields(s.Type+" "+strings.Join(s.Args, " ")), " "))
			}
		}
		if _, err := CheckStages(steps); err != nil || strings.Join(got, "; ") != want {
			t.Errorf("target %q: got %q, %v", target, got, err)
		}
	}
}

func TestInvalidStages(t *testing.T) {
	stage, from := Step{Type: Stage, Args: []string{"a"}}, Step{Type: CopyFrom, Args: []string{"x", "y", "", "", "a"}}
	for _, steps := range [][]Step{{from}, {stage, from}, {stage, stage}, {{Type: Run}, stage}, {{Type: Stage, Args: []string{"a", "image"}}}} {
		if _, err := CheckStages(steps); err == nil {
			t.Errorf("%v was accepted", steps)
		}
	}
}

func FuzzExecForm(f *testing.F) {
	f.Add("/app", "it's $HOME")
	f.Add("", `\''`)
	f.Fuzz(func(t *testing.T, a, b string) {
		command := join([]string{a, b})
		if got := ExecForm(command); len(got) != 2 || got[0] != a || got[1] != b {
			t.Errorf("%s: got %q", command, got)
		}
		if got := ExecForm(command + " >file"); got != nil {
			t.Errorf("a redirection became the arguments %q", got)
		}
	})
}
