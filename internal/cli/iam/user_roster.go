package iam

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/server/workshop/roster"
)

// maxRoster limits the size of a user list, in bytes.
const maxRoster = 16 << 20

// rosterFlags are the flags of `user create --file`.
type rosterFlags struct {
	file, encoding string
	// existing is existingRefuse or existingSkip.
	existing string
	// defaults applies to columns that a row omits.
	defaults client.CreateUserRequest
}

const (
	existingRefuse = "refuse" // reject the whole file
	existingSkip   = "skip"   // only assign the role
)

// entry is one row of the file. existing is nil for a new user.
type entry struct {
	roster.Person

	request  client.CreateUserRequest
	existing *client.User
}

// invited is a newly created user with their full name.
type invited struct {
	client.InvitedUser

	FullName string `json:"full_name"`
}

// createAll validates every row of the file, then creates the users.
func (a iamCommands) createAll(ctx context.Context, f rosterFlags) error {
	if f.existing != existingRefuse && f.existing != existingSkip {
		return &command.UsageError{Err: fmt.Errorf("--existing %q: must be %s or %s", f.existing, existingRefuse, existingSkip)}
	}
	people, err := a.readRoster(f.file, f.encoding)
	if err != nil {
		return &command.UsageError{Err: fmt.Errorf("%s: %w; no users were created", f.file, err)}
	}
	cn, err := a.Target.Connect()
	if err != nil {
		return err
	}
	all := make([]entry, 0, len(people))
	for _, p := range people {
		next := f.defaults
		next.Name, next.Mail, next.Role, next.Project = p.Name, p.Mail, cmp.Or(p.Role, next.Role), cmp.Or(p.Project, next.Project)
		all = append(all, entry{Person: p, request: next})
	}
	if err := checkRoster(ctx, cn, all, f.existing == existingSkip); err != nil {
		return err
	}
	for _, e := range all {
		if e.Was != "" {
			_, _ = fmt.Fprintf(a.Err, "line %d: %s gets the user name %s\n", e.Row, clientconn.Printable(e.Was), e.Name)
		}
	}
	created := make([]invited, 0, len(all))
	for i := range all {
		e := &all[i]
		u, err := a.applyRow(ctx, cn, e)
		if err != nil { // print the links so far, which cannot be shown again
			err = fmt.Errorf("line %d: %s: %w", e.Row, e.Name, cn.Check(err))
			if i == 0 {
				return fmt.Errorf("%w; no users were created", err)
			}
			err = fmt.Errorf("%w; only the earlier lines were applied: continue with --existing skip", err)
			return errors.Join(a.printRoster(created), err)
		}
		if e.existing == nil {
			created = append(created, invited{u, cmp.Or(e.Full, e.Name)})
		}
	}
	return a.printRoster(created)
}

// applyRow creates the user of a row, or assigns the role to an existing user. It never lowers a role.
func (a iamCommands) applyRow(ctx context.Context, cn *clientconn.Conn, e *entry) (client.InvitedUser, error) {
	if e.existing == nil {
		return cn.API.CreateUser(ctx, e.request)
	}
	role, project := strings.ToLower(e.request.Role), cmp.Or(e.request.Project, command.DefaultProject)
	set, has, where := cn.API.WithProject(project).SetUserRole, e.existing.Projects[project], "in "+project
	if ofCluster(role) {
		set, has, where = cn.API.SetClusterRole, e.existing.Role, "in the cluster"
	}
	order := userRoles()
	if slices.Index(order, has) >= slices.Index(order, role) {
		_, _ = fmt.Fprintf(a.Err, "line %d: %s already exists, with the role %s %s\n", e.Row, e.Name, cmp.Or(has, noRole), where)
		return client.InvitedUser{}, nil
	}
	_, err := set(ctx, e.Name, client.SetRoleRequest{Role: role})
	if err == nil {
		_, _ = fmt.Fprintf(a.Err, "line %d: %s already exists, and now has the role %s %s\n", e.Row, e.Name, role, where)
	}
	return client.InvitedUser{}, err
}

func (a iamCommands) readRoster(file, encoding string) ([]roster.Person, error) {
	raw, err := a.ReadFile(file, maxRoster)
	if err != nil {
		return nil, err
	}
	people, report, err := roster.Read(raw, encoding)
	a.Notes(report.Notes...)
	return people, err
}

// checkRoster finds existing users, and rejects rows that the server would reject, before any user is created.
func checkRoster(ctx context.Context, cn *clientconn.Conn, all []entry, skip bool) error {
	users, err := cn.API.WithProject("").ListUsers(ctx)
	if err != nil {
		return cn.Check(err)
	}
	projects, err := cn.API.WithProject("").ListProjects(ctx)
	if err != nil {
		return cn.Check(err)
	}
	taken, there := make(map[string]*client.User, len(users)), map[string]bool{"": true}
	for i := range users {
		taken[users[i].Name] = &users[i]
	}
	for _, p := range projects {
		there[p.Name] = true
	}
	var errs []error
	for i := range all {
		e := &all[i]
		e.existing = taken[e.Name]
		switch {
		case !there[e.request.Project]:
			errs = append(errs, fmt.Errorf("line %d: project %q does not exist: create it with `cloister project create`", e.Row, e.request.Project))
		case e.existing == nil:
		case !skip:
			errs = append(errs, fmt.Errorf("line %d: user %s already exists: use --existing skip to assign the role to existing users", e.Row, e.Name))
		case e.Mail != "" && e.existing.Mail != "" && !strings.EqualFold(e.Mail, e.existing.Mail):
			errs = append(errs, fmt.Errorf("line %d: existing user %s has a different email address, %s: choose another name in a \"user\" column, or correct the address",
				e.Row, e.Name, clientconn.Printable(e.existing.Mail)))
		}
	}
	if len(errs) > 0 {
		return &command.StateError{Err: fmt.Errorf("%w\nno users were created", errors.Join(errs...))}
	}
	return nil
}

func (a iamCommands) printRoster(created []invited) error {
	if a.Output == command.FormatCSV {
		return rosterCSV(a.Out, created)
	}
	err := a.Print(created, func(w io.Writer) {
		command.Row(w, "NAME", "MAIL", "LINK")
		for _, u := range created {
			command.Row(w, u.Name, command.OrDash(u.Mail), u.Link)
		}
	})
	if len(created) > 0 && a.Output == command.FormatTable {
		_, _ = fmt.Fprintf(a.Err, "Send each link only to its user. It opens a page to choose a password, works once, and expires %s.\n", command.In(created[0].LinkExpiresAt))
	}
	return err
}

// rosterCSV writes the links as CSV, for a mail merge.
func rosterCSV(to io.Writer, created []invited) error {
	rows := [][]string{{"name", "mail", "link", "link_expires_at", "full_name"}}
	for _, u := range created {
		rows = append(rows, []string{u.Name, u.Mail, u.Link, u.LinkExpiresAt.UTC().Format(time.RFC3339), u.FullName})
	}
	return command.WriteCSV(to, rows)
}
