package roster

import (
	"os"
	"strings"
	"testing"
)

// TestNothingIsLostSilently checks the participants and the notes for lists as schools and forms write them.
func TestNothingIsLostSilently(t *testing.T) {
	workbook, err := os.ReadFile("testdata/class.xlsx")
	if err != nil {
		t.Fatal(err)
	}
	const alma = "Alma Berg <a@x.org>"
	for _, test := range []struct{ text, encoding, people, note string }{
		{"Name;Vorname;E-Mail\nBerg;Alma;a@x.org", "", alma, `"Name" as name, "Vorname" as first name`},
		{"Name,First name,Email\nAlma Berg,Alma,a@x.org", "", alma, "Encoding: Unicode"},
		{"No.,Participant,Email\n1,Alma Berg,a@x.org", "", alma, `ignored: "No."`},
		{"Nom;Prénom;Courriel\nBerg;Alma;a@x.org", "", alma, `"Courriel" as email`},
		{"Timestamp,Email Address,Your name\n1/2/2026,a@x.org,Alma Berg", "", alma, `ignored: "Timestamp"`},
		{"Student Name,Student Email\nAlma Berg,a@x.org", "", alma, `"Student Email" as email`},
		{"Nombre,Apellidos,Correo\nAlma,Berg,a@x.org", "", alma, `"Apellidos" as last name`},
		{"Α/Α,Όνομα,Επώνυμο,Διεύθυνση\n1,Alma,Berg,a@x.org", "", alma, `"Επώνυμο" as name, "Διεύθυνση" as email`},
		{"Voornaam;Tussenvoegsel;Achternaam\nAlma;van den;Berg", "", "Alma van den Berg <>", "middle name"},
		{"Email,Group\na@x.org,Red", "", " <a@x.org>", `ignored: "Group"`},
		{"Klasse;E-Mail;Gruppenname\nSieben;a@x.org;Rot", "", " <a@x.org>", `ignored: "Klasse", "Gruppenname"`},
		{"Όνομα,Επώνυμο,Email,Team\nAlma,Berg,a@x.org,Red", "", alma, `ignored: "Team"`},
		{"Email,Ομάδα\na@x.org,Red\nb@x.org,Red\nc@x.org,Red", "", " <a@x.org>,  <b@x.org>,  <c@x.org>", `ignored: "Ομάδα"`},
		{"a@x.org,A,Kim\nb@x.org,B,Kim\nc@x.org,C,Kim", "", "A Kim <a@x.org>, B Kim <b@x.org>, C Kim <c@x.org>", "column 3 as name"},
		{"Red,a@x.org\nRed,b@x.org\nRed,c@x.org", "", " <a@x.org>,  <b@x.org>,  <c@x.org>", "ignored: column 1"},
		{"Email,What is your name?,Dietary needs\na@x.org,Alma Berg,Vegan", "", alma, `ignored: "Dietary needs"`},
		{"Email,Legal first name,Last name (as in passport),Name of your school\na@x.org,Alma,Berg,North", "", alma, `ignored: "Name of your school"`},
		{"First name,Your family name please,Email\nAlma,Berg,a@x.org", "", alma, "as last name"},
		{"Email,Lab group,Which team are you in?\na@x.org,Red,Owls", "", " <a@x.org>", `ignored: "Lab group", "Which team are you in?"`},
		{"Email,Pupil,Teacher name\na@x.org,Alma Berg,Kim", "", alma, `ignored: "Teacher name"`},
		{"a@x.org, b@x.org,\nc@x.org", "", " <a@x.org>,  <b@x.org>,  <c@x.org>", "each address counts as a person"},
		{`Ida Lund <i@x.org>; "Berg, Alma" <a@x.org>;`, "", "Ida Lund <i@x.org>, " + alma, "each address counts as a person"},
		{`Lund, Ida <i@x.org>; Berg, Alma <a@x.org>`, "", "Ida Lund <i@x.org>, " + alma, "each address counts as a person"},
		{`"Berg, Alma" <a@x.org>`, "", alma, "column 1 as email"},
		{"Name,Email\nTotal,\nAlma Berg,a@x.org\nIda,i@x.org", "", "Total <>, " + alma + ", Ida <i@x.org>", "Line 2 has no email address"},
		{"Student,ID,SIS Login ID,Quiz (7)\n    Points Possible,,,10.00\n\"Berg, Alma\",1,a@x.org,9", "", alma, "Line 2 of the Canvas gradebook"},
		{"Student,ID,SIS Login ID,Quiz (7)\n,,,Manual Posting\nPoints Possible,,,10\n\"Berg, Alma\",1,a@x.org,9\n\"Student, Test\",2,5f3a,", "", alma, "skipped: Student, Test"},
		{"Student,Email\n,i@x.org\nPoints Possible,\nAlma Berg,a@x.org", "", " <i@x.org>, " + alma, "skipped: Points Possible"},
		{"Name\nTest Student", "", "Test Student <>", `"Name" as name`},
		{"a@x.org,viewer", "", " <a@x.org>", "ignored: column 2"},
		{"a@x.org,Alma,Berg", "", alma, "line 1 counts as a person"},
		{"Alma,Berg,a@x.org,Student", "", alma, "ignored: column 4"},
		{"Ida Lund\n" + alma, "", "Ida Lund <>, " + alma, "No header"},
		{"Class 7\nName,Email\nAlma Berg,a@x.org\nAlma Berg,a@x.org", "", alma, "Line 4 repeats line 3"},
		{"Alma Berg,a@x.org\nBruno Berg,a@x.org", "", alma + ", Bruno Berg <a@x.org>", "column 2 as email"},
		{"```csv\nName,Email\n---,---\nAlma Berg,a@x.org\n```", "", alma, "Line 5 has no letters or digits"},
		{"Name\n\xa3ukasz", "", "£ukasz <>", "windows-1252 was assumed"},
		{"Name\n\xa3ukasz", "windows-1250", "Łukasz <>", "Encoding: windows-1250"},
		{string(workbook), "", "Alma Berg <family@example.org>, Łukasz Berg <family@example.org>", "Sheets ignored: Noten"},
	} {
		people, report, err := Participants([]byte(test.text), test.encoding)
		var got []string
		for _, p := range people {
			got = append(got, p.Name+" <"+p.Mail+">")
		}
		if err != nil || strings.Join(got, ", ") != test.people || !strings.Contains(strings.Join(report.Notes, "\n"), test.note) {
			t.Errorf("%.80q: %q, %q, %v; want %s and %s", test.text, got, report.Notes, err, test.people, test.note)
		}
	}
}

func TestUserNamesIncludeBothParts(t *testing.T) {
	for text, want := range map[string]string{
		"Name;Vorname\nBerg;Alma\nBerg;Bruno": "bruno.berg", "Name,First name,Last name\naberg,Alma,Berg\nbberg,Bruno,Berg": "bberg",
	} {
		if people, _, err := Read([]byte(text), ""); err != nil || people[1].Name != want {
			t.Errorf("%q: %+v, %v; want %s", text, people, err, want)
		}
	}
}
