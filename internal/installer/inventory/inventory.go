package inventory

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/agext/levenshtein"

	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// Inventory describes the desired cluster.
type Inventory struct {
	File string `json:"file"`
	// Hosts are the hosts, in file order. At least one is a server.
	Hosts   []Host  `json:"machines"`
	Cluster Cluster `json:"cluster"`
	// Unassigned are the hosts whose groups assign no role, possibly because of a typo.
	Unassigned []string `json:"aside,omitempty"`
	// Warnings describe ignored and suspicious entries.
	Warnings []string `json:"warnings,omitempty"`
}

// Server returns the first server.
func (v *Inventory) Server() (first *Host) {
	for i := range v.Hosts {
		if m := &v.Hosts[i]; m.Server && (first == nil || m.First) {
			first = m
		}
	}
	return first
}

// Read reads an inventory and the variable files next to it: vars.yml or vars.yaml, group_vars and host_vars. It returns all errors, each
// with its position.
func Read(file string) (*Inventory, error) {
	raw, err := readFile(file)
	if err != nil {
		return nil, err
	}
	vars := ""
	var text []byte
	for _, name := range []string{"vars.yml", "vars.yaml"} {
		beside := filepath.Join(filepath.Dir(file), name)
		found, err := readFile(beside)
		switch {
		case errors.Is(err, os.ErrNotExist):
		case err != nil:
			return nil, err
		case vars != "":
			return nil, fmt.Errorf("both %s and %s exist: remove one", vars, beside)
		default:
			vars, text = beside, found
		}
	}
	more, err := readVarsDirs(filepath.Dir(file))
	if err != nil {
		return nil, err
	}
	var own []string
	for _, b := range append(more, varsFile{source: Source{Name: file}}) {
		const others = 0o077
		if info, err := os.Stat(b.source.Name); err == nil && info.Mode().Perm()&others == 0 {
			own = append(own, b.source.Name)
		}
	}
	return parse(Source{file, raw}, Source{vars, text}, more, own...)
}

// maxFile is the maximum size of a file, in bytes.
const maxFile = 4 << 20

func readFile(name string) ([]byte, error) {
	f, err := os.Open(name) //nolint:gosec // the user names the file
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // opened for reading
	raw, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err == nil && len(raw) > maxFile {
		err = fmt.Errorf("%s is larger than %d bytes", name, maxFile)
	}
	return raw, err
}

// Source is the name and raw content of a file.
type Source struct {
	Name string
	Raw  []byte
}

// text decodes the file's encoding and line endings.
func (s Source) text() ([]byte, error) {
	if bytes.HasPrefix(s.Raw, []byte(vaultMark)) {
		return nil, Position{s.Name, 1, 1}.errorf("the file is encrypted by ansible-vault: decrypt it with `ansible-vault decrypt --output FILE %s`", s.Name)
	}
	text, err := textfile.Decode(s.Raw)
	if err != nil {
		return nil, Position{s.Name, 1, 1}.errorf("%v", err)
	}
	return text, nil
}

// Parse parses an inventory and its variables. The inventory is YAML if its name has a YAML extension. vars.Name is empty if there are no
// variables. It returns the same errors as Read.
func Parse(hosts, vars Source) (*Inventory, error) { return parse(hosts, vars, nil) }

// parse is Parse with the files from group_vars and host_vars. own are the files that only their owner can read.
func parse(hosts, vars Source, more []varsFile, own ...string) (*Inventory, error) {
	text, err := hosts.text()
	if err != nil {
		return nil, err
	}
	d := newDraft(hosts.Name)
	d.private = own
	if ext := strings.ToLower(filepath.Ext(hosts.Name)); ext == ".yml" || ext == ".yaml" {
		d.readYAML(text)
	} else {
		d.readINI(string(text))
	}
	d.applyVarsFiles(more)
	v := &Inventory{File: hosts.Name}
	others := make(map[string]Position)
	v.Hosts = d.resolveHosts(others)
	v.Unassigned = d.unassigned
	settings, err := variables(d, vars)
	if err != nil {
		d.errs = append(d.errs, err)
	}
	c := &clusterVars{vars: settings, server: v.Server()}
	v.Cluster = c.read()
	d.errs = append(append(d.errs, c.errs...), v.overlaps(c.places)...)
	for _, name := range c.unknown() {
		others[name] = settings[name].at
	}
	if err := errors.Join(d.errs...); err != nil {
		return nil, err
	}
	for _, note := range append(d.notes, ignoredWarning(others)...) {
		if !slices.Contains(v.Warnings, note) { // a group's variables are read once per host
			v.Warnings = append(v.Warnings, note)
		}
	}
	return v, nil
}

// variables returns the cluster-wide variables: those of the groups that contain all hosts, overridden by the vars file.
func variables(d *draft, vars Source) (map[string]field, error) {
	out := make(map[string]field)
	for _, name := range []string{allGroup, clusterGroup} {
		g := d.groups[name]
		if g == nil {
			continue
		}
		for key, f := range g.vars {
			if !isHostVar(key) {
				out[key] = f
			}
		}
	}
	if vars.Name == "" {
		return out, nil
	}
	text, err := vars.text()
	if err != nil {
		return out, err
	}
	top, err := document(vars.Name, text)
	if err != nil {
		return out, err
	}
	beside := newDraft(vars.Name)
	maps.Copy(out, beside.fields(top, 0))
	return out, errors.Join(beside.errs...)
}

// ignoredWarning returns one warning about the variables that are ignored. Of many it names the first few, starting with likely typos.
func ignoredWarning(others map[string]Position) []string {
	const maxNamed = 6
	if len(others) == 0 {
		return nil
	}
	var typos, rest []string
	for _, name := range slices.Sorted(maps.Keys(others)) {
		at, suggestion := others[name], suggestVar(name)
		text := fmt.Sprintf("%.80s (%s:%d%s)", name, filepath.Base(at.File), at.Line, suggestion)
		if suggestion != "" {
			typos = append(typos, text)
		} else {
			rest = append(rest, text)
		}
	}
	names := slices.Concat(typos, rest)
	if len(names) > maxNamed {
		return []string{fmt.Sprintf("ignored: %d variables, such as %s", len(names), strings.Join(names[:maxNamed], ", "))}
	}
	return []string{"ignored: " + strings.Join(names, ", ")}
}

// suggestVar suggests a correction for a misspelled variable, as a suffix for its position.
func suggestVar(name string) string {
	const mostTypos = 2
	for _, known := range []string{
		"ansible_host", "ansible_port", "ansible_user", "ansible_connection", "ansible_ssh_pass", "ansible_password", "ansible_become_pass",
		"ansible_become_password", "ansible_ssh_private_key_file", "ansible_private_key_file", "ansible_ssh_common_args",
	} {
		if n := levenshtein.Distance(known, name, nil); n > 0 && n <= mostTypos {
			return "; did you mean " + known + "?"
		}
	}
	return ""
}

// overlaps returns an error for each cluster range that contains a host's address or overlaps the other range.
func (v *Inventory) overlaps(places map[string]Position) []error {
	var errs []error
	pods, services := v.Cluster.Range, v.Cluster.Services
	if pods.IsValid() && services.IsValid() && pods.Overlaps(services) {
		errs = append(errs, places[podsVar].errorf("%s %s overlaps %s %s", podsVar, pods, servicesVar, services))
	}
	for i := range v.Hosts {
		m := &v.Hosts[i]
		for name, r := range map[string]netip.Prefix{podsVar: pods, servicesVar: services} {
			if a := m.Known(); r.IsValid() && a.IsValid() && r.Contains(a) {
				errs = append(errs, places[name].errorf("%s %s contains the address %s of %s (%s): choose another range", name, r, a, m.Name, m.At))
			}
		}
	}
	return errs
}
