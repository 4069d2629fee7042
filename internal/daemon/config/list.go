package config

import (
	"encoding/csv"
	"errors"
	"strings"

	"github.com/spf13/pflag"
)

// list is a flag value with entries that are separated by commas or line breaks. pflag's own ignores all lines but the first.
type list struct {
	pflag.Value
	pflag.SliceValue
	// set means that the default has been replaced.
	set      bool
	nonEmpty bool
}

// ListVar is like pflag's StringSliceVarP with *at as the default. The flag also accepts line breaks, and spaces around entries.
func ListVar(fs *pflag.FlagSet, at *[]string, name, shorthand, usage string) {
	addList(fs, at, name, shorthand, usage)
}

// RestrictionVar is ListVar for a list whose absence permits everything. It rejects an empty value, such as an unset shell variable.
func RestrictionVar(fs *pflag.FlagSet, at *[]string, name, usage string) {
	addList(fs, at, name, "", usage).nonEmpty = true
}

func addList(fs *pflag.FlagSet, at *[]string, name, shorthand, usage string) *list {
	fs.StringSliceVarP(at, name, shorthand, *at, usage)
	f := fs.Lookup(name)
	l := &list{Value: f.Value}
	l.SliceValue, _ = f.Value.(pflag.SliceValue)
	if f.Value = l; len(*at) == 0 {
		f.DefValue = "" // makes the help omit the default
	}
	return l
}

// Set is part of pflag.Value.
func (l *list) Set(text string) error {
	r := csv.NewReader(strings.NewReader(text))
	r.FieldsPerRecord, r.TrimLeadingSpace = -1, true
	lines, err := r.ReadAll()
	if err != nil {
		return err
	}
	entries := []string{}
	for _, line := range lines {
		for _, entry := range line {
			if entry = strings.TrimSpace(entry); entry != "" {
				entries = append(entries, entry)
			}
		}
	}
	if l.nonEmpty && len(entries) == 0 {
		return errors.New("expected at least one entry")
	}
	if l.set {
		entries = append(l.GetSlice(), entries...)
	}
	l.set = true
	return l.Replace(entries)
}
