package textfile

import (
	"strings"
	"unicode"
)

// EscapeCSVCell replaces a text's unprintable characters, and prefixes an apostrophe if a spreadsheet would run it as a formula.
func EscapeCSVCell(text string) string {
	text = strings.Map(func(r rune) rune {
		if unicode.IsGraphic(r) || unicode.Is(unicode.Join_Control, r) { // Persian and Indic names contain joiners
			return r
		}
		return unicode.ReplacementChar
	}, text)
	if strings.IndexAny(text, "=+-@|%'＝＋－＠") == 0 {
		return "'" + text
	}
	return text
}
