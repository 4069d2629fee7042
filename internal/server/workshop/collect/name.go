package collect

import (
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"
)

// maxName limits a file name, in bytes. It leaves space for a prefix below the usual limit of 255.
const maxName = 240

var windowsDevice = regexp.MustCompile(`(?i)^(con|prn|aux|nul|com\d|lpt\d) *(\.|$)`)

// safeName returns a name that common file systems accept as one path segment.
func safeName(name string) string {
	name = strings.Map(func(r rune) rune {
		if strings.ContainsRune(`/\:*?"<>|`, r) || unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r) || r == unicode.ReplacementChar {
			return '_'
		}
		return r
	}, name[:min(len(name), maxName)])
	if name == "" || strings.TrimRight(name, ". ") != name { // Windows drops these, and "." and ".." end in one
		name += "_"
	}
	if windowsDevice.MatchString(name) {
		name = "_" + name
	}
	return name
}

// names counts the uses of each name in one directory, as a case-insensitive file system compares them.
type names map[string]int

// unique returns a safe name that overwrites no earlier one.
func (taken names) unique(name string) string {
	for name = safeName(name); ; {
		key := strings.ToLower(norm.NFC.String(name))
		if taken[key]++; taken[key] == 1 {
			return name
		}
		name = strconv.Itoa(taken[key]) + "_" + name
	}
}
