package roster

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/cloister-dev/cloister/internal/lib/latin"
)

// column is the meaning of a column.
type column int

const (
	ignored column = iota
	name
	account
	first
	middle
	last
	address
	role
	project
)

// titles maps the keys of recognized column titles to their meaning.
//
//nolint:gochecknoglobals // a table in several languages, never written
var titles = sync.OnceValue(func() map[string]column {
	out := make(map[string]column)
	for c, words := range map[column]string{
		name: "name fullname displayname student person participant attendee nutzer vollername teilnehmer teilnehmerin schüler nom nomcomplet " +
			"nombre nombrecompleto nome nomecompleto naam namn navn imięinazwisko фио 姓名 氏名 名前 이름 성명 الاسم نام",
		account: "user username login account benutzer benutzername nutzername anmeldename kennung konto",
		first:   "first firstname givenname forename vorname vornamen rufname prénom prénoms nombres voornaam förnamn fornavn etunimi imię jméno имя 名",
		middle:  "middlename middleinitial zweitname namenszusatz tussenvoegsel segundonombre отчество",
		last: "last lastname surname familyname nachname familienname zuname nomdefamille apellido apellidos primerapellido segundoapellido " +
			"cognome sobrenome achternaam efternamn etternavn efternavn sukunimi nazwisko příjmení soyad soyadı фамилия 姓 نامخانوادگی",
		address: "mail email mailaddress emailaddress emailadresse mailadresse courriel correo correoelectrónico epost",
		role:    "role rolle recht rechte",
		project: "project projekt course kurs",
	} {
		for word := range strings.FieldsSeq(words) {
			out[titleKey(word)] = c
		}
	}
	return out
})

// groupTitles has the keys of titles whose columns contain words, but not the names of the listed people.
//
//nolint:gochecknoglobals // a table in several languages, never written
var groupTitles = sync.OnceValue(func() map[string]bool {
	out := make(map[string]bool)
	for word := range strings.FieldsSeq("group groups team class section cohort department faculty school university organization organisation company " +
		"course project program programme major subject level grade status type title gender country city location room language note notes comment comments " +
		"teacher tutor instructor supervisor manager parent guardian emergency " +
		"gruppe gruppen klasse klassen abteilung firma schule studiengang fach anrede geschlecht ort raum bemerkung kommentar " +
		"groupe classe équipe service entreprise statut grupo clase equipo curso departamento empresa turma gruppo squadra groep klas afdeling " +
		"grupp klass grupa klasa skupina třída sınıf grup группа класс отдел 组 小组 班级 部门 グループ クラス 所属 그룹 반") {
		out[titleKey(word)] = true
	}
	return out
})

// isGroupTitle reports whether a title is one such as "Group", "Lab group" or "Team name".
func isGroupTitle(title string) bool {
	return slices.ContainsFunc(titleWords(title), func(word string) bool {
		return groupTitles()[strings.TrimSuffix(qualifier.ReplaceAllString(word, ""), "name")]
	})
}

func titleWords(title string) []string {
	return strings.Fields(nonLetters.ReplaceAllString(latin.Fold(title), " "))
}

// nameInPhrase returns the part of a name that a title such as "What is your first name?" refers to.
func nameInPhrase(title string) column {
	if isGroupTitle(title) {
		return ignored
	}
	words := titleWords(title)
	for i := range len(words) - 1 {
		switch pair := words[i] + words[i+1]; {
		case pair == "yourname" || pair == "firstand":
			return name
		case slices.Contains([]column{name, first, middle, last}, titles()[pair]):
			return titles()[pair]
		}
	}
	return ignored
}

var (
	nonLetters = regexp.MustCompile(`[^\pL\pN]+`)
	// qualifier is the first word of a title such as "Student name".
	qualifier = regexp.MustCompile(`^(your|students?|participants?|attendee)`)
)

// titleKey removes case, accents, spaces and punctuation.
func titleKey(title string) string { return nonLetters.ReplaceAllString(latin.Fold(title), "") }

// titlesIn returns the meaning of the cells that are column titles, by index.
func titlesIn(cells []string) map[int]column {
	out := make(map[int]column)
	for i, c := range cells[:min(len(cells), maxColumns)] {
		key := titleKey(c)
		if what := cmp.Or(titles()[key], titles()[qualifier.ReplaceAllString(key, "")]); what != ignored {
			out[i] = what
		}
	}
	return out
}

var (
	between  = regexp.MustCompile(`[\s,]+`)
	quotes   = regexp.MustCompile("['’`´]")
	userForm = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}$`)
)

// inOrder rewrites "Groß, Jürgen" to "Jürgen Groß".
func inOrder(name string) string {
	if last, first, swapped := strings.Cut(name, ","); swapped && !strings.Contains(first, ",") {
		return strings.TrimSpace(first + " " + last)
	}
	return name
}

// userName derives a user name: "Jürgen Groß" becomes juergen.gross.
func userName(was string) (string, error) {
	out := strings.Trim(between.ReplaceAllString(quotes.ReplaceAllString(latin.Fold(was), ""), "."), ".")
	if !userForm.MatchString(out) {
		return "", fmt.Errorf("the name %.80q is not a valid user name: must be at most 63 letters, digits, '.', '_' and '-'", was)
	}
	return out, nil
}

// roles maps the accepted spellings to role names.
//
//nolint:gochecknoglobals // a table, never written
var roles = map[string]string{
	"": "", "viewer": "viewer", "member": "member", "owner": "owner", "operator": "operator", "admin": "admin",
	"betrachter": "viewer", "leser": "viewer", "mitglied": "member", "besitzer": "owner", "eigentuemer": "owner", "betreiber": "operator", "administrator": "admin",
}

func roleOf(text string) (string, error) {
	found, known := roles[latin.Fold(text)]
	if !known {
		return "", fmt.Errorf("role %.40q: must be viewer, member or owner of a project, or operator or admin of the cluster", text)
	}
	return found, nil
}
