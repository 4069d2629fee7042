package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
)

func TestPlanTemplate(t *testing.T) {
	_, c := newCaller(t)
	got := decode[client.TemplatePlan](t, c.do("POST", "/v1/templates/plan", text(t, client.PlanTemplateRequest{
		Dockerfile: "FROM app:1\r\nARG TO\r\nCOPY none* /\r\nCOPY . $TO\r\nCOPY <<note /\nhello\nnote\nCMD serve\n",
		Files:      []string{"src/ä.py", ".env"}, Ignore: "\ufeff.env\r\n", Args: map[string]string{"TO": "/app"},
	})))
	step := func(kind string, args ...string) client.BuildStep { return client.BuildStep{Type: kind, Args: args} }
	want := client.TemplatePlan{
		Template: client.CreateTemplateRequest{Sources: []string{"docker://app:1"}, StartCommand: "serve", ReadyCommand: "sleep 20", Steps: []client.BuildStep{
			step("USER", "root"), step("WORKDIR", "/"), step("COPY", ".", "/app", "", ""), step("COPY", "note", "/", "", ""), step("USER", "user"), step("WORKDIR", "/home/user"),
		}},
		Archives: []client.PlannedArchive{
			{Step: 2, Members: []client.ArchiveMember{{Name: "src/", Mode: 0o755}, {Name: "src/ä.py", Mode: 0o755, Path: "src/ä.py"}}},
			{Step: 3, Members: []client.ArchiveMember{{Name: "note", Mode: 0o644, Content: "hello\n"}}},
		},
		Warnings: []string{`line 3: "none*" copies nothing: no file in the build context that you selected matches it`},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestPlanTemplateRejectsInvalidInput(t *testing.T) {
	_, c := newCaller(t)
	for want, ask := range map[string]client.PlanTemplateRequest{
		"line 2: unknown instruction": {Dockerfile: "FROM a\nRNU b"},
		"no such file":                {Dockerfile: "FROM a\nCOPY b /"},
		"below the build context":     {Dockerfile: "FROM a", Files: []string{"../b"}},
		"both a file and a directory": {Dockerfile: "FROM a", Files: []string{"b", "b/c"}},
		"more than 128 KiB":           {Dockerfile: strings.Repeat("#\n", 100_000)},
		"steps: the limit is":         {Dockerfile: "FROM a\n" + strings.Repeat("RUN b\n", 1000)},
		"may grow it beyond":          {Dockerfile: "FROM a\nARG A=" + strings.Repeat("a", 5000) + "\nARG B=${A//a/$A}"},
	} {
		if w := c.do("POST", "/v1/templates/plan", text(t, ask)); w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%d %.300s, want %q", w.Code, w.Body, want)
		}
	}
}
