package roster

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
)

// TestReadAcceptsAllFileFormats reads one list in the forms that spreadsheets and editors write.
func TestReadAcceptsAllFileFormats(t *testing.T) {
	const plain = "Name,E-Mail,Rolle,Projekt\nJürgen Groß,juergen@example.org,Mitglied,Course\nada,,Eigentümer,course\n"
	want := []Person{
		{Row: 2, Name: "juergen.gross", Was: "Jürgen Groß", Full: "Jürgen Groß", Mail: "juergen@example.org", Role: "member", Project: "course"},
		{Row: 3, Name: "ada", Role: "owner", Project: "course"},
	}
	utf16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(plain)
	if err != nil {
		t.Fatal(err)
	}
	windows, err := charmap.Windows1252.NewEncoder().String(strings.ReplaceAll(plain, ",", ";"))
	if err != nil {
		t.Fatal(err)
	}
	for form, text := range map[string]string{
		"unmodified": plain, "with a BOM": "\ufeff" + plain, "UTF-16": utf16, "Windows, semicolons": windows, "tabs": strings.ReplaceAll(plain, ",", "\t"),
		"Windows line endings": strings.ReplaceAll(plain, "\n", "\r\n"), "big titles": strings.Replace(plain, "Name,E-Mail,Rolle,Projekt", "USERNAME,email,ROLE,Project", 1),
		"quotes": strings.NewReplacer("Jürgen Groß", `"Jürgen Groß"`, "Name,", `"Name",`).Replace(plain), "composed letters": strings.ReplaceAll(plain, "ü", "u\u0308"),
		"empty rows at the end": plain + ",,,\n,,,\n",
	} {
		got, _, err := Read([]byte(text), "")
		if form == "composed letters" && len(got) > 0 {
			got[0].Was, got[0].Full = want[0].Was, want[0].Full
		}
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("%s: %v\n%s", form, err, diff)
		}
	}
}

// TestOtherColumns covers names in two columns, email addresses only, and a missing header row.
func TestOtherColumns(t *testing.T) {
	for text, want := range map[string]string{
		"Nachname;Vorname\nO'Brien;Séan\n": "sean.obrien", "mail\nGrace@example.org\n": "grace", "grace\n": "grace", "grace,grace@example.org,viewer\n": "grace", "sep=;\nname;x\ngrace;1\n": "grace",
		"Kurs Winter;;;;\n;;;;\nVorname;Nachname;E-Mail;;\nGrace;Hopper;;;\n": "grace.hopper", "Name;E-Mail\nGroß, Jürgen;\n": "juergen.gross", "Kurs: Winter\nName;E-Mail\nGrace;\n": "grace",
		"Name\n\"Hopper, Grace\"\n": "grace.hopper", "Kurs;Informatik 1\nLehrerin;Frau Groß\nName;E-Mail\nGrace;\n": "grace", "Nachname;Vorname;Benutzer\nHopper;Grace;ghopper\n": "ghopper",
	} {
		if got, _, err := Read([]byte(text), ""); err != nil || len(got) != 1 || got[0].Name != want {
			t.Errorf("%q: %+v, %v", text, got, err)
		}
	}
}

// TestReadReportsEveryInvalidRow checks that the whole list is rejected, with the cause for every invalid row.
func TestReadReportsEveryInvalidRow(t *testing.T) {
	_, _, err := Read([]byte("name,mail,role\nAda King,,\n李,,\ngrace,nowhere,\nada king,,\neva,,king\n,,viewer\n"), "")
	if err == nil {
		t.Fatal("an invalid list was accepted")
	}
	for _, want := range []string{`line 3: the name "李"`, `line 4: email address "nowhere"`, "line 5: the name ada.king is also on line 2", `line 6: role "king"`, "line 7: the name is missing"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%v\ndoes not contain %s", err, want)
		}
	}
	for text, want := range map[string]string{"": "is empty", "name\n": "0 entries", "role,project\nviewer,x\n": "no column contains names", "name\n\"ada\n": "line 2", "a\x00b": "zero byte"} {
		if _, _, err := Read([]byte(text), ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v; want %s", text, err, want)
		}
	}
}

// TestDuplicateRows checks that two rows are merged only if they identify the same person.
func TestDuplicateRows(t *testing.T) {
	for text, want := range map[string]string{
		"name\nada\nAda\n": "", "name,mail\nAnna Schmidt,a@example.org\nAnna Schmidt,A@example.org\n": "",
		"name,mail\nAnna Schmidt,a@example.org\nAnna Schmidt,b@example.org\n": "such as anna.schmidt2", "name\nAnna Schmidt\nAnna Schmidt\n": "different users",
		"name,mail,user\nAnna Schmidt,a@example.org,\nAnna Schmidt,b@example.org,anna.schmidt2\n": "2 people",
		"name,project\nada,course\nada,lab\n":                                                     "a different role or project",
	} {
		people, _, err := Read([]byte(text), "")
		switch {
		case want == "2 people" && len(people) == 2 && people[1].Name == "anna.schmidt2" && err == nil:
		case want == "" && len(people) == 1 && err == nil:
		case want == "" || err == nil || !strings.Contains(err.Error(), want):
			t.Errorf("%q: %+v, %v; want %q", text, people, err, want)
		}
	}
}

// TestParticipants checks that participants' names may use any script and need not be unique.
func TestParticipants(t *testing.T) {
	western, err := charmap.Windows1252.NewEncoder().String("Kurs;Informatik\r\nName;E-Mail\r\nGroß, Jürgen;j@example.org\r\nJürgen Groß;J@example.org\r\n;eve@example.org\r\nada;\r\n")
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]string{
		western: "Jürgen Groß <j@example.org>, <eve@example.org>, ada <>",
		"\ufeffname\n李 雷\nОльга Петрова\nAnna Schmidt\nAnna Schmidt\n": "李 雷 <>, Ольга Петрова <>, Anna Schmidt <>, Anna Schmidt <>",
		"name,mail\nada,nowhere\n,\n": "line 2: email address",
		"role,name\nStudent,ada\n":    "ada <>",
	} {
		people, _, err := Participants([]byte(text), "")
		got := make([]string, 0, len(people))
		for _, p := range people {
			got = append(got, strings.TrimSpace(p.Name+" <"+p.Mail+">"))
		}
		if all := strings.Join(got, ", "); all != want && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %s, %v; want %s", text, all, err, want)
		}
	}
}

// FuzzRead checks that Read returns valid, distinct user names or an error.
func FuzzRead(f *testing.F) {
	for _, seed := range []string{"name;mail\nada;a@b.c\n", "sep=,\n\"a\"\"b\",c", "\xff\xfea\x00", "Vorname\tNachname\nÉ\tß\n", "''x\n"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if people, _, err := Participants(raw, ""); err == nil && len(people) == 0 {
			t.Error("no participants and no error")
		}
		people, _, err := Read(raw, "")
		if err != nil {
			return
		}
		seen := make(map[string]bool)
		for _, p := range people {
			if !userForm.MatchString(p.Name) || seen[p.Name] || p.Row < 1 {
				t.Errorf("%+v", p)
			}
			seen[p.Name] = true
		}
	})
}
