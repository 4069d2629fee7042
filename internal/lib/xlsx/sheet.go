package xlsx

import (
	"fmt"
	"strconv"
	"strings"
)

// richText is a string that may consist of differently formatted runs. Phonetic guides are not part of it.
type richText struct {
	Plain string   `xml:"t"`
	Runs  []string `xml:"r>t"`
}

func (t *richText) text() string {
	return strings.ReplaceAll(t.Plain+strings.Join(t.Runs, ""), "_x000D_", "\r")
}

type cell struct {
	Ref    string   `xml:"r,attr"`
	Type   string   `xml:"t,attr"`
	Value  string   `xml:"v"`
	Inline richText `xml:"is"`
}

func (c *cell) text(shared []string) (string, error) {
	if c.Type != "s" || c.Value == "" {
		return c.Value + c.Inline.text(), nil
	}
	i, err := strconv.Atoi(c.Value)
	if err != nil || i < 0 || i >= len(shared) {
		return "", fmt.Errorf("cell %.20q refers to a missing string", c.Ref)
	}
	return shared[i], nil
}

// column returns 1 for the reference A7, 27 for AA7, and 0 without a reference.
func (c *cell) column() (n int) {
	for _, letter := range c.Ref[:min(len(c.Ref), 3)] {
		if letter >= 'A' && letter <= 'Z' {
			n = n*26 + int(letter-'A') + 1
		}
	}
	return n
}

type worksheet struct {
	Rows []struct {
		Number int    `xml:"r,attr"`
		Cells  []cell `xml:"c"`
	} `xml:"sheetData>row"`
}

func (w *worksheet) rows(shared []string) ([]Row, error) {
	out := make([]Row, 0, len(w.Rows))
	cells, size := 0, 0
	for i, from := range w.Rows {
		row, column := Row{Number: max(from.Number, i+1)}, 0
		for _, c := range from.Cells {
			column = max(column+1, c.column())
			text, err := c.text(shared)
			if err != nil {
				return nil, err
			}
			if size += len(text); text != "" {
				row.Cells = append(append(row.Cells, make([]string, column-1-len(row.Cells))...), text)
			}
		}
		if cells += len(row.Cells); cells > maxElements || size > maxPart {
			return nil, errTooLarge
		}
		out = append(out, row)
	}
	return out, nil
}
