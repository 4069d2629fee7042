package preflight

import (
	"context"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// savedTable matches the definition of one of Cloister's tables in an nftables file, and includedFiles an include statement.
var (
	savedTable    = regexp.MustCompile(`(?m)^\s*table\s+inet\s+(` + nodeTables + `[a-z0-9]{6}|cloister-interlock-[\w-]+)\s*\{`)
	includedFiles = regexp.MustCompile(`(?m)^\s*include\s+"([^"]+)"`)
)

func checkSavedRules(context.Context, Settings) []Finding {
	return findSavedTables("/etc", nftablesFile, "/etc/sysconfig/nftables.conf")
}

// findSavedTables reports Cloister's tables in nftables files and in the files that they include. Relative includes start at dir.
func findSavedTables(dir string, files ...string) []Finding {
	var out []Finding
	for i := 0; i < len(files); i++ {
		text := string(readFile(files[i]))
		var tables []string
		for _, m := range savedTable.FindAllStringSubmatch(text, -1) {
			tables = append(tables, m[1])
		}
		if len(tables) > 0 {
			out = append(out, warn("saved rules", files[i]+" contains Cloister's tables, so nft may reject the whole file or restore outdated rules",
				"delete these tables from the file: "+strings.Join(tables, ", ")))
		}
		for _, m := range includedFiles.FindAllStringSubmatch(text, -1) {
			pattern := m[1]
			if !filepath.IsAbs(pattern) {
				pattern = filepath.Join(dir, pattern)
			}
			more, _ := filepath.Glob(pattern) // an invalid pattern includes nothing
			files = append(files, slices.DeleteFunc(more, func(name string) bool { return slices.Contains(files, name) })...)
		}
	}
	return out
}
