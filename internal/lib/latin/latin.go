// Package latin reduces names in the Latin script to unaccented letters. It has no state.
package latin

import (
	"strings"
	"unicode"

	"golang.org/x/text/runes"
	"golang.org/x/text/transform"
	"golang.org/x/text/unicode/norm"
)

// letters transliterates the letters for which removing the accent is not enough.
//
//nolint:gochecknoglobals // a table, never written
var letters = strings.NewReplacer("ä", "ae", "ö", "oe", "ü", "ue", "ß", "ss", "æ", "ae", "œ", "oe", "ø", "o", "å", "a", "ł", "l", "đ", "d", "ð", "d", "þ", "th", "ı", "i")

// Fold returns text in lowercase without accents. German umlauts are spelled out.
func Fold(text string) string {
	text = letters.Replace(strings.ToLower(norm.NFC.String(text)))
	out, _, err := transform.String(transform.Chain(norm.NFD, runes.Remove(runes.In(unicode.Mn)), norm.NFC), text)
	if err != nil {
		return text
	}
	return out
}
