package recipe

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
)

// stage is the parser's state for one FROM.
type stage struct {
	name  string
	image string
	line  int
	// badImage is reported only if the image is needed.
	badImage error
	// steps include those of the stage in FROM. The step cache prevents them from running twice.
	steps []Planned
	// vars has the latest ARG or ENV of each name, and declared the names of all ARGs.
	vars     map[string]variable
	declared []string
	// hidden are the variables that reader.store has set.
	hidden     []string
	shell      []string // of SHELL; nil for the default
	user, dir  bool
	mounts     int
	entry, cmd *instructions.ShellDependantCmdLine
}

func newStage() *stage { return &stage{vars: map[string]variable{}} }

// begin starts a stage on an image, with the steps that set the initial user and directory.
func (d *reader) begin() {
	d.from, d.stage = true, newStage()
	d.stages = append(d.stages, d.stage)
	d.step(0, User, "root")
	d.step(0, WorkDir, "/")
}

// extend starts a stage that continues another.
func (d *reader) extend(parent *stage) {
	d.stage = new(*parent)
	d.stages = append(d.stages, d.stage)
	d.vars, d.declared, d.hidden = maps.Clone(d.vars), slices.Clip(d.declared), slices.Clone(d.hidden)
	d.budget.used += float64(variableCost * (len(d.vars) + len(d.steps)))
	d.steps = nil
	for _, p := range parent.steps {
		d.plan(p)
	}
}

func (d *reader) named(name string) int {
	return slices.IndexFunc(d.stages, func(s *stage) bool { return name != "" && strings.EqualFold(s.name, name) })
}

func (d *reader) startStage(s *instructions.Stage, line int) error {
	switch {
	case d.from && d.line == 0:
		return lineError(line, "FROM must precede the other instructions")
	case len(d.stages) == maxStages:
		return lineError(line, "more than %d stages", maxStages)
	case d.named(s.Name) >= 0:
		return lineError(line, "an earlier stage is also called %s", s.Name)
	case s.Platform != "":
		d.warn(line, "--platform is ignored: the image is pulled for the host's architecture")
	}
	image, err := d.global(s.BaseName, line)
	if err == nil && image == "" {
		err = lineError(line, "FROM %q: expected an image, such as debian:trixie", image)
	}
	if parent := d.named(image); parent >= 0 {
		d.extend(d.stages[parent])
	} else {
		d.begin()
		d.image, d.line, d.badImage = image, line, err
	}
	d.name = s.Name
	return nil
}

// origin resolves the value of --from to the number of an earlier stage, or to an image.
func (d *reader) origin(word string, line int) (string, error) {
	name, err := d.early(word, line)
	if err != nil {
		return "", err
	}
	if i := d.named(name); i >= 0 {
		name = strconv.Itoa(i)
	}
	if i, err := strconv.Atoi(name); name == "" || err == nil && (i < 0 || i >= len(d.stages)-1) {
		return "", lineError(line, "--from=%s: expected an earlier stage or an image", word)
	}
	return name, nil
}

// assemble sets the result to the current stage, preceded by the stages and images that it copies from.
func (d *reader) assemble() error {
	switch {
	case d.opt.FromTemplate && d.line > 0:
		d.warn(d.line, "FROM %s is ignored: a base template was specified", d.image)
	case d.badImage != nil:
		return d.badImage
	default:
		d.out.Image = d.image
	}
	if err := d.addOrigins(d.stage, map[string]bool{}); err != nil {
		return err
	}
	if len(d.out.Steps) > 0 {
		d.out.Steps = append(d.out.Steps, Planned{Step: Step{Type: Stage, Args: []string{FinalStage}}, Line: d.line})
	}
	d.out.Steps = append(d.out.Steps, d.steps...)
	return nil
}

func (d *reader) addOrigins(of *stage, added map[string]bool) error {
	for _, p := range of.steps {
		if p.Type != CopyFrom || added[p.Origin()] {
			continue
		}
		name := p.Origin()
		added[name] = true
		from := &stage{image: name, line: p.Line}
		if i, err := strconv.Atoi(name); err == nil {
			from = d.stages[i]
		} else if d.named(name) >= 0 {
			return lineError(p.Line, "--from=%s: define that stage before this one", name)
		}
		if err := cmp.Or(from.badImage, d.addOrigins(from, added)); err != nil {
			return err
		}
		head := Step{Type: Stage, Args: []string{name}}
		if from.image != d.image || from.image == "scratch" {
			head.Args = append(head.Args, (&Dockerfile{Image: from.image}).Sources()...)
		}
		d.out.Steps = append(d.out.Steps, Planned{Step: head, Line: from.line})
		if slices.ContainsFunc(from.steps, func(p Planned) bool { return p.Line > 0 }) { // otherwise the stage only names an image
			d.out.Steps = append(d.out.Steps, from.steps...)
		}
	}
	return nil
}
