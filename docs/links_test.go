// Package docs_test checks the project's Markdown files.
package docs_test

import (
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

var (
	fence      = regexp.MustCompile("(?ms)^[ \t]*```.*?^[ \t]*```")
	inlineCode = regexp.MustCompile("`[^`\n]*`")
	// link matches inline links and images, link definitions, and the src and href attributes of HTML.
	link        = regexp.MustCompile(`(?m)\]\(([^)\s]+)[^)]*\)|^\[[^\]^]+\]:[ \t]+(\S+)|\b(?:src|href)="([^"]+)"`)
	heading     = regexp.MustCompile(`(?m)^#{1,6} +(.*?) *$`)
	linkTarget  = regexp.MustCompile(`\]\([^)]*\)`)
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
)

func TestLinksResolve(t *testing.T) {
	for _, broken := range brokenLinks(t, os.DirFS("..")) {
		t.Error(broken)
	}
}

func TestBrokenLinksAreFound(t *testing.T) {
	tree := fstest.MapFS{
		"docs/a.md": {Data: []byte("# The `up` command\n## Steps\n## Steps\n```sh\n# comment\n[x](fenced.md)\n```\n[up](../README.md#title)\n")},
		"README.md": {Data: []byte("# Title\n" +
			"[a](docs/a.md#the-up-command) [a](docs/a.md#steps-1) [a](docs/) [a](#title) [a](https://example.org/x) `[a](code.md)`\n" +
			"[b](gone.md) [b](docs/a.md#comment) [b](#gone) <img src=\"gone.png\">\n[b]: ../outside.md\n")},
	}
	want := []string{
		"README.md: gone.md: no such file",
		"README.md: docs/a.md#comment: no such heading",
		"README.md: #gone: no such heading",
		"README.md: gone.png: no such file",
		"README.md: ../outside.md: no such file",
	}
	if got := brokenLinks(t, tree); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// brokenLinks describes each relative link in the tree whose file or heading does not exist.
func brokenLinks(t *testing.T, tree fs.FS) []string {
	t.Helper()
	names, pages := readPages(t, tree)
	headings := map[string][]string{}
	for name, text := range pages {
		headings[name] = anchors(text)
	}
	var broken []string
	for _, name := range names {
		for _, match := range link.FindAllStringSubmatch(inlineCode.ReplaceAllString(pages[name], ""), -1) {
			target := match[1] + match[2] + match[3]
			if problem := checkLink(tree, headings, name, target); problem != "" {
				broken = append(broken, fmt.Sprintf("%s: %s: %s", name, target, problem))
			}
		}
	}
	return broken
}

// checkLink returns what is wrong with a link on the page from, or "".
func checkLink(tree fs.FS, headings map[string][]string, from, target string) string {
	u, err := url.Parse(target)
	if err != nil {
		return err.Error()
	}
	if u.IsAbs() {
		return ""
	}
	file := from
	if u.Path != "" {
		file = path.Join(path.Dir(from), u.Path)
	}
	if _, err := fs.Stat(tree, file); err != nil {
		return "no such file"
	}
	if known, markdown := headings[file]; markdown && u.Fragment != "" && !slices.Contains(known, u.Fragment) {
		return "no such heading"
	}
	return ""
}

// readPages returns the sorted paths of all Markdown files, and their text without fenced code blocks.
func readPages(t *testing.T, tree fs.FS) (names []string, pages map[string]string) {
	t.Helper()
	pages = map[string]string{}
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "bin", "node_modules", "test-results", "testdata", "vendor"}, entry.Name()):
			return fs.SkipDir
		case path.Ext(name) != ".md":
			return nil
		}
		text, err := fs.ReadFile(tree, name)
		names, pages[name] = append(names, name), fence.ReplaceAllString(string(text), "")
		return err
	})
	if err != nil || len(names) == 0 {
		t.Fatalf("found %d Markdown files: %v", len(names), err)
	}
	return names, pages
}

// anchors returns the anchors that GitHub generates for the headings of a page.
func anchors(text string) []string {
	var all []string
	seen := map[string]int{}
	for _, match := range heading.FindAllStringSubmatch(text, -1) {
		title := punctuation.ReplaceAllString(linkTarget.ReplaceAllString(match[1], ""), "")
		anchor := strings.ReplaceAll(strings.ToLower(title), " ", "-")
		if n := seen[anchor]; n > 0 {
			all = append(all, fmt.Sprintf("%s-%d", anchor, n))
		} else {
			all = append(all, anchor)
		}
		seen[anchor]++
	}
	return all
}
