package matrix_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestMatrixOfContainers runs the matrix in a project whose engine is container, and whose requests to save memory are converted. The
// template's start command is the probe, so every boot runs it again.
func TestMatrixOfContainers(t *testing.T) {
	f := newFixture(t, harness.ContainerFlags(project)...)
	_, err := f.cluster.Client().UpdateProject(t.Context(), project, client.UpdateProjectRequest{Engine: new("container"), ConvertSaves: new(true)})
	must(t, err)
	t.Run("egress commands", func(t *testing.T) { egressCommands(t, f) })
	t.Run("egress defaults", func(t *testing.T) { egressDefaults(t, f) })
	f.buildProbeTemplate(t)
	for _, op := range operations() {
		if op.name == "recovery" { // a container needs no recovery point, and retains its latest files
			op.run = func(t *testing.T, s *subject) (*subject, error) { t.Helper(); cutPower(t, s); return s, nil }
		}
		t.Run(op.name, func(t *testing.T) {
			boots := op.effect == restored || op.effect == copied
			s := f.newSubject(t, slices.DeleteFunc(features(), func(ft feature) bool {
				return op.refusals[ft.name] != "" || ft.name == inMemory || boots && ft.needsProcesses()
			}))
			s.streamsEnd = op.endsStreams
			result, err := op.run(t, s)
			must(t, err)
			if op.effect != deleted {
				result.eventually(t, "ok", "", "ok")
				if b := result.get(t); b.Engine != "container" {
					t.Errorf("the sandbox has the engine %q", b.Engine)
				}
			}
			checkAll(t, s, result, op.effect)
		})
	}
}

// buildProbeTemplate makes later sandboxes start the probe by themselves.
func (f *fixture) buildProbeTemplate(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "Dockerfile"), []byte("USER root\n"), 0o600))
	const ready = "exec 3<>/dev/tcp/127.0.0.1/8000"
	out, code := f.cluster.Server.CLI(t.Context(), "--project", project, "template", "build", "--name", "probed", "--from-template", "base", "--bare",
		"--start-cmd", "/bin/probe", "--ready-cmd", ready, dir)
	if code != 0 {
		t.Fatalf("build the template: exit code %d\n%s", code, out)
	}
	f.template = "probed"
}
