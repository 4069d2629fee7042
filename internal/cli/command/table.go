package command

import (
	"bytes"
	"io"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"
	"golang.org/x/text/width"
)

const columnGap = 2

// tableWriter aligns tab-separated cells like text/tabwriter, which cannot be used because it counts every character as one column.
type tableWriter struct {
	out     io.Writer
	pending bytes.Buffer
	err     error
}

// Write buffers text until a line without tabs ends the table.
func (w *tableWriter) Write(p []byte) (int, error) {
	w.pending.Write(p)
	text, complete := bytes.CutSuffix(w.pending.Bytes(), []byte("\n"))
	if last := text[bytes.LastIndexByte(text, '\n')+1:]; complete && !bytes.ContainsRune(last, '\t') {
		return len(p), w.Flush()
	}
	return len(p), nil
}

// Flush writes the buffered text, and returns the first error of any write.
func (w *tableWriter) Flush() error {
	if w.err == nil && w.pending.Len() > 0 {
		_, w.err = io.WriteString(w.out, align(w.pending.String()))
	}
	w.pending.Reset()
	return w.err
}

func align(text string) string {
	var rows [][]string
	for line := range strings.Lines(text) {
		rows = append(rows, strings.Split(line, "\t"))
	}
	pad(rows, 0)
	var out strings.Builder
	for _, cells := range rows {
		out.WriteString(strings.Join(cells, ""))
	}
	return out.String()
}

// pad pads the cells of a column and of those to its right. A column spans adjacent rows, and never includes the last cell of a row.
func pad(rows [][]string, column int) {
	for start := 0; start < len(rows); {
		end, widest := start, 0
		for ; end < len(rows) && column < len(rows[end])-1; end++ {
			widest = max(widest, displayWidth(rows[end][column]))
		}
		for _, cells := range rows[start:end] {
			cells[column] += strings.Repeat(" ", widest+columnGap-displayWidth(cells[column]))
		}
		pad(rows[start:end], column+1)
		start = end + 1
	}
}

// displayWidth returns the number of terminal columns that text occupies, according to Unicode Standard Annex 11.
func displayWidth(text string) (columns int) {
	for _, r := range norm.NFC.String(text) { // composes Hangul letters into syllables
		switch kind := width.LookupRune(r).Kind(); {
		case unicode.In(r, unicode.Mn, unicode.Me, unicode.Cf):
		case kind == width.EastAsianWide || kind == width.EastAsianFullwidth:
			columns += 2
		default:
			columns++
		}
	}
	return columns
}
