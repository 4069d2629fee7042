// Package xlsx reads the cell text of the first visible sheet in an Excel workbook (ECMA-376). It evaluates no formulas and applies no
// number formats. Its memory use is limited, whatever the file contains.
package xlsx

import (
	"archive/zip"
	"bytes"
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
)

const (
	// maxPart limits one decompressed part of the workbook, and the text of all cells, in bytes.
	maxPart = 16 << 20
	// maxElements limits the XML elements of a part, and the cells of a sheet including gaps.
	maxElements = 500_000
)

var errTooLarge = errors.New("the workbook is too large; save the sheet as CSV")

// Sheet is a worksheet. Others names the workbook's remaining sheets.
type Sheet struct {
	Name   string
	Rows   []Row
	Others []string
}

// Row is a row of a sheet. Number starts at 1.
type Row struct {
	Number int
	Cells  []string
}

// Is reports whether a file is a zip archive, as workbooks are.
func Is(raw []byte) bool { return bytes.HasPrefix(raw, []byte("PK\x03\x04")) }

// Read returns the first visible sheet.
func Read(raw []byte) (Sheet, error) {
	archive, err := zip.NewReader(bytes.NewReader(raw), int64(len(raw)))
	if err != nil {
		return Sheet{}, err
	}
	var book workbook
	var links relationships
	if err := cmp.Or(decode(archive, "xl/workbook.xml", &book), decode(archive, "xl/_rels/workbook.xml.rels", &links)); err != nil {
		return Sheet{}, err
	}
	out, id := book.firstVisible()
	sheetPart, stringsPart := links.parts(id)
	var data worksheet
	var shared struct {
		Items []richText `xml:"si"`
	}
	if err = decode(archive, sheetPart, &data); err == nil && stringsPart != "" {
		err = decode(archive, stringsPart, &shared)
	}
	if err != nil {
		return Sheet{}, err
	}
	texts := make([]string, len(shared.Items))
	for i := range texts {
		texts[i] = shared.Items[i].text()
	}
	out.Rows, err = data.rows(texts)
	return out, err
}

func decode(archive *zip.Reader, name string, into any) error {
	i := slices.IndexFunc(archive.File, func(f *zip.File) bool { return f.Name == name })
	if i < 0 {
		return fmt.Errorf("the archive has no part %.80q", name)
	}
	part, err := archive.File[i].Open()
	if err != nil {
		return err
	}
	raw, err := io.ReadAll(io.LimitReader(part, maxPart+1))
	if err := errors.Join(err, part.Close()); err != nil {
		return err
	}
	if len(raw) > maxPart || bytes.Count(raw, []byte("<"))-bytes.Count(raw, []byte("</")) > maxElements {
		return errTooLarge
	}
	return xml.Unmarshal(raw, into)
}

type workbook struct {
	Sheets []struct {
		Name  string `xml:"name,attr"`
		State string `xml:"state,attr"`
		ID    string `xml:"id,attr"`
	} `xml:"sheets>sheet"`
}

func (b *workbook) firstVisible() (out Sheet, id string) {
	for _, s := range b.Sheets {
		if id == "" && cmp.Or(s.State, "visible") == "visible" {
			out.Name, id = s.Name, s.ID
		} else {
			out.Others = append(out.Others, s.Name)
		}
	}
	return out, id
}

type relationships struct {
	All []struct {
		ID     string `xml:"Id,attr"`
		Type   string `xml:"Type,attr"`
		Target string `xml:"Target,attr"`
	} `xml:"Relationship"`
}

// parts returns the archive paths of a sheet and of the shared strings.
func (r *relationships) parts(id string) (sheet, shared string) {
	for _, link := range r.All {
		target, absolute := strings.CutPrefix(link.Target, "/")
		if !absolute {
			target = path.Join("xl", target)
		}
		if link.ID == id {
			sheet = target
		} else if strings.HasSuffix(link.Type, "/sharedStrings") {
			shared = target
		}
	}
	return sheet, shared
}
