package scheduler

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestReserveIsTheLastChoice(t *testing.T) {
	short := testNode("a", 0)
	short.DiskPressure, short.Reserve = "1MiB free", Reserve{Open: true, Blocked: []string{"default"}}
	for project, want := range map[types.Project]int{"": 0, "neighbor": 1} {
		r := small()
		r.Project = project
		if d := Place(Snapshot{Nodes: []Node{short}}, r); len(d.Candidates) != want {
			t.Errorf("project %s has the candidates %v, want %d", project, d.Candidates, want)
		}
		if d := Place(Snapshot{Nodes: []Node{short, testNode("b", 1)}}, r); d.Verdicts[0].Node != "b" {
			t.Errorf("project %s gets %v, want the node with space", project, d.Candidates)
		}
	}
}
