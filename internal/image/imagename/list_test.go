package imagename

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestParseList(t *testing.T) {
	const both = "[docker://app:1 docker://hub.test/b:latest]"
	for text, want := range map[string]string{
		"app:1\nhub.test/b": both,
		"\ufeff# set\r\n\r\n docker://app:1 # first\r\n\"hub.test/b\",\r\n": both,
		"Images for March:\n\napp:1\rhub.test/b\u00a0\n":                    both,
		"tasks\nimage_name\napp:1\nhub.test/b\n":                            both,
		"Export: 1/2/2027\nid;Image\n\"x;#1\";app:1\n;\n2;hub.test/b\n":     both,
		"\xff\xfea\x00p\x00p\x00\r\x00\n\x00":                               "[docker://app:latest]",
		"image,tag\napp,1\nhub.test/b,\n":                                   both,
		"Registry;Image Tag;Image;Tags\n;1;app;easy\nhub.test;;b;hard\n":    both,
		"image,tag\napp:1,easy\nhub.test/b\n":                               both,
		"issue,image\n#204,app:1\n# 3,old:1\n5,hub.test/b\n":                both,
		"#,image\n1,app:1\n2,hub.test/b\n":                                  both,
		"id,issue #,image\n1,#2,app:1\n2,,hub.test/b\n":                     both,
		"# task, image\napp:1\nhub.test/b\n":                                both,
		"image,tag\napp,two words\n":                                        "the column tag",
		"App:1\napp:2":                                                      "line 1",
		"app:1\nnot a name":                                                 "line 2",
		"task,app:1":                                                        "line 1",
		"oci:/srv/app":                                                      "line 1",
		"PK\x03\x04\x00":                                                    "zero byte",
	} {
		names, _, err := ParseList([]byte(text))
		if got := fmt.Sprint(names, err); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func FuzzParseList(f *testing.F) {
	f.Add([]byte("Title\nid,image\n1,app:1 # note\n"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		names, _, err := ParseList(raw)
		if err != nil && !errors.Is(err, errdefs.ErrInvalid) || slices.Contains(names, Name{}) {
			t.Errorf("got %v, %v", names, err)
		}
	})
}

func TestListWithLineBreaksInCells(t *testing.T) {
	names, _, err := ParseList([]byte("id,text,image\n0,5\" disk,a:0\n1,\"x,\r\n# \"\"y\"\"\n\nz\",a:1\n2,,a:2\n"))
	if err != nil || len(names) != 3 {
		t.Errorf("got %v and %v, want three names", names, err)
	}
}

func TestListReportsCommentedRows(t *testing.T) {
	names, skipped, err := ParseList([]byte("id,image\n#a,app:1\n# a note, in words\n2,app:2\n"))
	if err != nil || len(names) != 1 || !slices.Equal(skipped, []string{"#a,app:1"}) {
		t.Errorf("got %v, skipped %q, %v", names, skipped, err)
	}
}
