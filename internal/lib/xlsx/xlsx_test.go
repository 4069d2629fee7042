package xlsx

import (
	"archive/zip"
	"bytes"
	"errors"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"
)

const sampleRows = `<row r="3"><c r="B3" t="s"><v>0</v></c><c r="D3" t="inlineStr"><is><t>a&amp;b</t></is></c><c t="str"><f>X()</f><v>7</v></c></row>`

func withRows(t *testing.T, rows string) []byte {
	t.Helper()
	var out bytes.Buffer
	w := zip.NewWriter(&out)
	err := w.AddFS(fstest.MapFS{
		"xl/workbook.xml":            {Data: []byte(`<workbook><sheets><sheet name="Old" state="hidden" r:id="a"/><sheet name="New" r:id="b"/></sheets></workbook>`)},
		"xl/_rels/workbook.xml.rels": {Data: []byte(`<R><Relationship Id="b" Target="/xl/b.xml"/><Relationship Type="x/sharedStrings" Target="s.xml"/></R>`)},
		"xl/s.xml":                   {Data: []byte(`<sst><si><r><t>山</t></r><r><t>田</t></r><rPh><t>ヤマダ</t></rPh></si></sst>`)},
		"xl/b.xml":                   {Data: []byte("<worksheet><sheetData>" + rows + "</sheetData></worksheet>")},
	})
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func TestRead(t *testing.T) {
	got, err := Read(withRows(t, sampleRows))
	want := Sheet{Name: "New", Others: []string{"Old"}, Rows: []Row{{3, []string{"", "山田", "", "a&b", "7"}}}}
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Error(diff, err)
	}
}

func TestLimits(t *testing.T) {
	for _, rows := range []string{strings.Repeat("<row/>", maxElements), strings.Repeat(`<row><c r="XFD1"><v>1</v></c></row>`, 100), strings.Repeat(" ", maxPart)} {
		if _, err := Read(withRows(t, rows)); !errors.Is(err, errTooLarge) {
			t.Errorf("%.40q: %v", rows, err)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add(sampleRows)
	f.Fuzz(func(t *testing.T, rows string) {
		sheet, _ := Read(withRows(t, rows)) // an error leaves no rows
		for _, r := range sheet.Rows {
			if r.Number < 1 || len(r.Cells) > maxElements {
				t.Errorf("row %d has %d cells", r.Number, len(r.Cells))
			}
		}
	})
}
