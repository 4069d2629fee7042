package recipe

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestSelect(t *testing.T) {
	c := tree(t, map[string]string{
		"a.py": "A", "b.py": "B", "c.txt": "C", "src/m.py": "M", "src/sub/n.py": "N", "src/link": "-> m.py", "src/out": "-> /etc/passwd",
		"dir1/x": "1", "dir2/x": "2", "dir2/y": "3", "empty/": "", "to-src": "-> src", "to-file": "-> /c.txt", "away": "-> /etc",
		"loop": "-> loop", "secret.env": "S", "src/skip.log": "L", "logs/a.log": "L", "logs/keep.log": "K", "[id].js": "I",
		"x.tar.gz": "\x1f\x8b..", ".dockerignore": "# comment\nsecret.env\n**/*.log\n!logs/keep.log\n",
	})
	const src = "src/ 755 \nsrc/link 777 -> m.py\nsrc/m.py 644 M\nsrc/out 777 -> /etc/passwd\nsrc/sub/ 755 \nsrc/sub/n.py 644 N\n"
	for _, tc := range []struct {
		src  Source
		from string // "" stands for the path
		dir  bool
		want string // the listing, or the error after a !
		warn string
	}{
		{src: Source{Path: "a.py"}, want: "a.py 644 A\n"},
		{src: Source{Path: "src"}, want: src},
		{src: Source{Path: "src/sub"}, want: "src/sub/ 755 \nsrc/sub/n.py 644 N\n"},
		{src: Source{Path: "to-src"}, want: strings.ReplaceAll(src, "src/", "to-src/")},
		{src: Source{Path: "to-src/sub"}, want: "to-src/sub/ 755 \nto-src/sub/n.py 644 N\n"},
		{src: Source{Path: "to-file"}, want: "to-file 644 C\n"},
		{src: Source{Path: "empty"}, want: "empty/ 755 \n"},
		{src: Source{Path: "logs"}, want: "logs/ 755 \nlogs/keep.log 644 K\n"},
		{src: Source{Path: "*.py"}, from: ".", dir: true, want: "a.py 644 A\nb.py 644 B\n"},
		{src: Source{Path: "?.txt"}, from: "c.txt", want: "c.txt 644 C\n"},
		{src: Source{Path: "dir*"}, from: ".", dir: true, want: "x 644 2\ny 644 3\n"},
		{src: Source{Path: "empt*"}, from: "empty", dir: true, want: "empty/ 755 \n", warn: "copies nothing"},
		{src: Source{Path: `\[id].js`}, from: ".", dir: true, want: "[id].js 644 I\n"},
		{src: Source{Name: "EOF", Content: []byte("text")}, from: "EOF", want: "EOF 644 text\n"},
		{src: Source{Path: "*.nope"}, from: ".", dir: true, want: "", warn: "no file in the build context"},
		{src: Source{Path: "*.env"}, from: ".", dir: true, want: "", warn: "no file in the build context"},
		{src: Source{Path: "nope"}, want: "!\"nope\": no such file in the build context"},
		{src: Source{Path: "secret.env"}, want: "!excludes it from the build context"},
		{src: Source{Path: "away"}, want: "!\"away\" is a link to \"/etc\": no such file in the build context"},
		{src: Source{Path: "loop"}, want: "!too many levels"},
		{src: Source{Path: "a[.py"}, want: "!syntax error in pattern"},
		{src: Source{Path: "x.tar.gz"}, want: "x.tar.gz 644 \x1f\x8b..\n"},
		{src: Source{Path: "src", Exclude: []string{"[a"}}, want: "!--exclude"},
	} {
		t.Run(tc.src.Path+tc.src.Name, func(t *testing.T) {
			s, err := c.Select(&tc.src)
			if text, fails := strings.CutPrefix(tc.want, "!"); fails {
				if err == nil || !strings.Contains(err.Error(), text) {
					t.Errorf("%v, want %q", err, text)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tc.want, listing(t, s)); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
			if tc.from == "" {
				tc.from = tc.src.Path
			}
			if s.From != tc.from || s.Directory != tc.dir || !strings.Contains(s.Warning, tc.warn) || tc.warn == "" && s.Warning != "" {
				t.Errorf("from %q, directory %v, warning %q", s.From, s.Directory, s.Warning)
			}
			if s.Empty() != (tc.want == "") {
				t.Errorf("empty: %v", s.Empty())
			}
		})
	}
}

// names returns the paths of a selection, with a trailing slash for directories.
func names(s *Selection) string {
	var out []string
	for _, e := range s.entries {
		out = append(out, e.header().Name)
	}
	return strings.Join(out, " ")
}

func TestCopyOfAllKeepsNames(t *testing.T) {
	c := tree(t, map[string]string{
		".env": "dot", "env": "plain", ".npmrc": "1", "..two": "2", "...": "3", ".git/.config": "4", "a/.b/.c": "5", " x ": "6", "é/ü.txt": "7", "-n": "8", "caf\xe9": "9",
	})
	s, err := c.Select(&Source{Path: "."})
	if err != nil {
		t.Fatal(err)
	}
	want := " x  644 6\n-n 644 8\n... 644 3\n..two 644 2\n.env 644 dot\n.git/ 755 \n.git/.config 644 4\n.npmrc 644 1\n" +
		"a/ 755 \na/.b/ 755 \na/.b/.c 644 5\ncaf\xe9 644 9\nenv 644 plain\né/ 755 \né/ü.txt 644 7\n"
	if diff := cmp.Diff(want, listing(t, s)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// Selections exclude the files that .dockerignore matches, by Docker's rules.
func TestDockerignore(t *testing.T) {
	files := map[string]string{
		"a.env": "", "b.txt": "", "conf/a.env": "", "conf/deep/a.env": "", "conf/deep/b.txt": "", "node_modules/m/i.js": "", "node_modules/own/i.js": "",
	}
	const all = "a.env b.txt conf/ conf/a.env conf/deep/ conf/deep/a.env conf/deep/b.txt "
	const modules = "node_modules/ node_modules/m/ node_modules/m/i.js node_modules/own/ node_modules/own/i.js"
	for text, want := range map[string]string{
		"":                                   all + modules,
		"# a.env\n\n  \n":                    all + modules,
		"*.env":                              "b.txt conf/ conf/a.env conf/deep/ conf/deep/a.env conf/deep/b.txt " + modules,
		"**/*.env":                           "b.txt conf/ conf/deep/ conf/deep/b.txt " + modules,
		"*/*.env":                            "a.env b.txt conf/ conf/deep/ conf/deep/a.env conf/deep/b.txt " + modules,
		"**/deep":                            "a.env b.txt conf/ conf/a.env " + modules,
		"conf/**":                            "a.env b.txt conf/ " + modules,
		"deep":                               all + modules, // patterns begin at the context's root
		"/a.env\n./b.txt\nconf/../conf/":     modules,
		"conf/\nnode_modules/\t \n  a.env  ": "b.txt",
		"**\n!b.txt":                         "b.txt",
		"*\n!conf/deep/b.txt":                "conf/ conf/deep/ conf/deep/b.txt",
		"*\n!conf\nconf/deep":                "conf/ conf/a.env",
		"node_modules\n!node_modules/own":    all + "node_modules/ node_modules/own/ node_modules/own/i.js",
		"!a.env\n*.env\nnode_modules":        "b.txt conf/ conf/a.env conf/deep/ conf/deep/a.env conf/deep/b.txt",
		"**\n!**/*.env":                      "a.env conf/ conf/a.env conf/deep/ conf/deep/a.env",
		"[ab].*\nconf\nnode_modules/?":       "node_modules/ node_modules/own/ node_modules/own/i.js",
	} {
		files[".dockerignore"] = ".dockerignore\n" + text
		s, err := tree(t, files).Select(&Source{Path: "."})
		if err != nil {
			t.Errorf("%q: %v", text, err)
			continue
		}
		if diff := cmp.Diff(strings.TrimSpace(want), names(s)); diff != "" {
			t.Errorf("%q (-want +got):\n%s", text, diff)
		}
	}
}

func TestDockerignoreEncodings(t *testing.T) {
	for name, text := range map[string]string{
		"UTF-8 with a BOM":       "\xef\xbb\xbf*.env\n.dockerignore\n",
		"UTF-16 of PowerShell 5": "\xff\xfe*\x00.\x00e\x00n\x00v\x00\r\x00\n\x00.\x00d\x00*\x00",
		"UTF-16, big endian":     "\xfe\xff\x00*\x00.\x00e\x00n\x00v\x00\n\x00.\x00d\x00*",
		"Windows line ends":      "*.env\r\n.dockerignore\r\n",
		"old Mac line ends":      "# of a Mac\r*.env\r.dockerignore\r",
		"trailing blanks":        "*.env \t\n.dockerignore\u00a0\n",
		"a comment in Latin-1":   "# f\xfcr\n*.env\n.dockerignore",
	} {
		s, err := tree(t, map[string]string{"secret.env": "S", "app": "", ".dockerignore": text}).Select(&Source{Path: "."})
		if err != nil || names(s) != "app" {
			t.Errorf("%s: %v, %v", name, s, err)
		}
	}
	for name, text := range map[string]string{
		"UTF-16 without a BOM": "*\x00.\x00e\x00", "a pattern in Latin-1": "f\xfcr.env", "no pattern": "!", "incomplete pattern": "a\n[b", "too long": strings.Repeat("a\n", maxIgnore),
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, ".dockerignore"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if c, err := OpenContext(dir, ""); !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), ".dockerignore") {
			t.Errorf("%s: %v, %v", name, c, err)
		}
	}
}

// An ignore file named after the Dockerfile takes precedence over .dockerignore, even if the Dockerfile is outside the context.
func TestDockerignoreOfOneDockerfile(t *testing.T) {
	files := tree(t, map[string]string{".dockerignore": "a\n", "a": "", "b": "", "Dockerfile.dockerignore": "*ignore\nb"})
	elsewhere := t.TempDir()
	if err := os.WriteFile(filepath.Join(elsewhere, "app.Dockerfile.dockerignore"), []byte("**/*ignore"), 0o600); err != nil {
		t.Fatal(err)
	}
	for dockerfile, want := range map[string]string{
		filepath.Join(files.root.Name(), "Dockerfile"): "a",
		filepath.Join(elsewhere, "app.Dockerfile"):     "a b",
		filepath.Join(elsewhere, "Dockerfile"):         ".dockerignore Dockerfile.dockerignore b",
	} {
		c, err := OpenContext(files.root.Name(), dockerfile)
		if err != nil {
			t.Fatal(err)
		}
		if s, err := c.Select(&Source{Path: "."}); err != nil || names(s) != want {
			t.Errorf("%s: %v, %v, want %s", dockerfile, names(s), err, want)
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
}

// A symlink cannot bypass .dockerignore: an ignored target is treated as missing.
func TestDockerignoreAppliesToSymlinks(t *testing.T) {
	c := tree(t, map[string]string{
		".dockerignore": "secret*\nconf/*.key\nhidden-link\n", "secret": "S", "secrets/a": "S", "conf/a.key": "S", "conf/a.txt": "",
		"to-secret": "-> secret", "to-secrets": "-> ./secrets", "to-conf": "-> conf", "hidden-link": "-> conf", "to-hidden": "-> hidden-link",
	})
	for path, want := range map[string]string{
		"to-conf": "to-conf/ to-conf/a.txt", "to-conf/a.txt": "to-conf/a.txt", "to-secret": "", "to-secrets": "", "to-secrets/a": "", "to-conf/a.key": "",
		"to-con*": "a.txt", "to-conf/*": "a.txt", "hidden-link": "", "hidden-link/a.txt": "", "to-hidden": "",
	} {
		s, err := c.Select(&Source{Path: path})
		if want == "" {
			if !errors.Is(err, errdefs.ErrInvalid) {
				t.Errorf("%s: %v, %v", path, s, err)
			}
		} else if err != nil || names(s) != want {
			t.Errorf("%s: %v, %v, want %s", path, s, err, want)
		}
	}
}

// Selections exclude the files that --exclude matches. Patterns are relative to the source, as in Docker.
func TestExclude(t *testing.T) {
	c := tree(t, map[string]string{
		"certs/a.key": "", "certs/a.crt": "", "certs/old/b.key": "", "certs/old/b.crt": "", "certs2/c.key": "", "certs2/c.crt": "", "top.key": "", "top.crt": "",
		"all/x.key": "",
	})
	for _, tc := range []struct{ path, exclude, want string }{
		{"certs", "*.key", "certs/ certs/a.crt certs/old/ certs/old/b.crt certs/old/b.key"},
		{"certs", "**/*.key", "certs/ certs/a.crt certs/old/ certs/old/b.crt"},
		{"certs", "old/", "certs/ certs/a.crt certs/a.key"},
		{"certs", "/old ./a.key", "certs/ certs/a.crt"},
		{"certs", "certs/a.key", "certs/ certs/a.crt certs/a.key certs/old/ certs/old/b.crt certs/old/b.key"},
		{"certs", "* !old/b.crt", "certs/ certs/old/ certs/old/b.crt"},
		{".", "*.key cert* all", "top.crt"},
		{".", "*/*.key */* all", "certs/ certs2/ top.crt top.key"},
		{"top.*", "*.key", "top.crt"},
		{"certs/*", "certs/*.key old", "a.crt"},
		{"certs*", "*.key old", "a.crt c.crt"},
		{"cert*", "certs", "c.crt c.key"},
		{"all", "*", "all/"},
		{"all*", "*", "empty/"},
		{"top.k*", "*.key", ""},
		{"#", "#", "!"},
		{"top.key", "*.key", "!"},
	} {
		s, err := c.Select(&Source{Path: tc.path, Exclude: strings.Fields(tc.exclude)})
		if tc.want == "!" {
			if !errors.Is(err, errdefs.ErrInvalid) {
				t.Errorf("%s without %s: %v, %v", tc.path, tc.exclude, s, err)
			}
			continue
		}
		if err != nil || names(s) != tc.want {
			t.Errorf("%s without %s: %v, %v\nwant %s", tc.path, tc.exclude, s, err, tc.want)
		}
	}
}

func TestSymbolicChmod(t *testing.T) {
	c := tree(t, map[string]string{"d/run": "", "d/sub/a": "", "d/link": "-> run"})
	for change, want := range map[string]string{
		"u+x":       "d/ 755 \nd/link 777 -> run\nd/run 744 \nd/sub/ 755 \nd/sub/a 744 \n",
		"a=rX,u+ws": "d/ 4755 \nd/link 777 -> run\nd/run 4644 \nd/sub/ 4755 \nd/sub/a 4644 \n",
	} {
		s, err := c.Select(&Source{Path: "d", Mode: change})
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want, listing(t, s)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", change, diff)
		}
	}
	s, err := c.Select(&Source{Name: "EOF", Mode: "+x"})
	if err != nil || listing(t, s) != "EOF 755 \n" {
		t.Errorf("%v, %v", s, err)
	}
}
