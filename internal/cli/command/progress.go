package command

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/term"
)

// Progress reports a long operation: as a progress bar on a terminal, and as plain lines otherwise.
type Progress struct {
	w     io.Writer
	width int // 0: no terminal
	step  string
	tenth int
	drawn bool
	// announced has the steps that Announce has printed as plain lines.
	announced []string
	// fraction is that of the last update. stepStarted is when its step began, and printed the time of the last plain line.
	fraction             float64
	stepStarted, printed time.Time
}

// quietLimit is the longest time for which a long operation prints no plain line.
const quietLimit = 15 * time.Second

// NewProgress shows progress on w.
func NewProgress(w io.Writer) *Progress {
	p := &Progress{w: w, tenth: -1}
	if f, ok := w.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil {
			p.width = width
		}
	}
	return p
}

// Update shows the current step and the overall fraction done, from 0 to 1.
func (p *Progress) Update(step string, fraction float64) {
	if step == "" {
		return
	}
	fraction = min(max(fraction, 0), 1)
	changed := p.set(step, fraction)
	if tenth := int(fraction * 10); p.width > 0 || changed || tenth > p.tenth {
		p.tenth = tenth
		p.draw()
	}
}

// set records the state, and reports whether the step is another than before.
func (p *Progress) set(step string, fraction float64) bool {
	changed := step != p.step
	if changed {
		p.stepStarted = time.Now()
	}
	p.step, p.fraction = step, fraction
	return changed
}

// Tick shows that the current step is still running. Call it every second.
func (p *Progress) Tick() {
	if p.step != "" && (p.width > 0 || time.Since(p.printed) >= quietLimit) {
		p.draw()
	}
}

func (p *Progress) draw() {
	text := fmt.Sprintf("%3.0f%%  %s", p.fraction*100, p.step)
	if took := time.Since(p.stepStarted); took >= quietLimit {
		text += fmt.Sprintf(" (%v)", took.Truncate(time.Second))
	}
	if p.width == 0 {
		_, _ = fmt.Fprintln(p.w, text)
		p.printed = time.Now()
		return
	}
	const bar = 30
	full := int(p.fraction * bar)
	text = fmt.Sprintf("[%s%s] %s", strings.Repeat("#", full), strings.Repeat(".", bar-full), text)
	if r := []rune(text); len(r) >= p.width {
		text = string(r[:max(p.width-1, 0)])
	}
	_, _ = fmt.Fprint(p.w, "\r\x1b[K"+text)
	p.drawn = true
}

// Announce is Update for an operation of many short steps: as plain lines, each step appears once.
func (p *Progress) Announce(step string, fraction float64) {
	if p.width == 0 {
		if slices.Contains(p.announced, step) {
			p.set(step, fraction)
			return
		}
		p.announced = append(p.announced, step)
	}
	p.Update(step, fraction)
}

// Line prints a message above the bar.
func (p *Progress) Line(message string) {
	p.End()
	_, _ = fmt.Fprintln(p.w, "      "+message)
}

// End clears the bar.
func (p *Progress) End() {
	if p.drawn {
		_, _ = fmt.Fprint(p.w, "\r\x1b[K")
		p.drawn = false
	}
}
