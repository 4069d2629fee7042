package iam

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// noRole is the argument that removes a role.
const noRole = "none"

func (a iamCommands) userCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "user",
		Short: "Manage users and their roles",
		Long: "Manage users and their roles.\n\n" +
			"Project roles:\n" +
			"  viewer    read the project's resources, except secrets\n" +
			"  member    also create and use its sandboxes, snapshots and templates\n" +
			"  owner     also give other users access to it\n\n" +
			"Cluster roles:\n" +
			"  operator  manage hosts, without access to the contents of projects\n" +
			"  admin     do everything",
		Example: "  cloister user create ada --role member --project course\n  cloister user role ada owner --project course\n  cloister user rm ada",
	}, a.userCreate(), a.userList(), a.userShow(), a.userRole(), a.userGrant(), a.userRevoke(), a.userQuota(), a.userMail(), a.userInvite(), a.userPassword(), a.userRemove())
}

func (a iamCommands) userCreate() *cobra.Command {
	req, ttl, file, existing := client.CreateUserRequest{}, time.Duration(0), "", ""
	var encoding string
	c := command.WithCSV(&cobra.Command{
		Use:   "create NAME",
		Short: "Create a user and print an invitation link",
		Long: "Create a user and print an invitation link, where the user chooses a password.\n\n" +
			"--file creates all users of a CSV file. It needs a header row and has the columns name, mail, role\n" +
			"and project, in any order. If any row is invalid, no user is created. The links are printed as a\n" +
			"table, or with -o csv for a mail merge.\n\n" +
			"With --existing skip, the file may list existing users. They get the role from the file, unless they\n" +
			"already have a higher one.",
		Example: "  cloister user create ada --role member --project course\n" +
			"  cloister user create grace --role admin --mail grace@example.org\n" +
			"  cloister user create -f users.csv --role member --project course --ttl 7d -o csv > links.csv",
		Args: func(c *cobra.Command, args []string) error {
			if file == "" {
				return command.Exactly(1, "a name such as ada, or --file")(c, args)
			}
			return command.Exactly(0, "no name with --file")(c, args)
		},
		RunE: func(c *cobra.Command, args []string) error {
			if req.Role == "" && c.Flags().Changed("role") {
				return &command.UsageError{Err: errors.New("--role is empty: must be viewer, member, owner, operator or admin")}
			}
			if err := cmp.Or(a.checkRole(req.Role), checkLinkTTL(ttl)); err != nil {
				return err
			}
			req.Project, req.LinkTTLSeconds = a.Target.Project, seconds(ttl)
			if file != "" {
				return a.createAll(c.Context(), rosterFlags{file, encoding, existing, req})
			}
			if a.Output == command.FormatCSV {
				return &command.UsageError{Err: errors.New("output format csv requires --file")}
			}
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			req.Name = args[0]
			u, err := cn.API.CreateUser(c.Context(), req)
			if err != nil {
				return cn.Check(err)
			}
			return a.showInvited(u)
		},
	})
	c.Flags().StringVarP(&file, "file", "f", "", "CSV or .xlsx `file` of users, or - for standard input")
	command.EncodingVar(c, &encoding)
	c.Flags().StringVar(&existing, "existing", existingRefuse, "with --file, the `action` for existing users: refuse the file, or skip creating them and assign the role")
	_ = c.RegisterFlagCompletionFunc("existing", cobra.FixedCompletions([]string{existingRefuse, existingSkip}, cobra.ShellCompDirectiveNoFileComp))
	c.Flags().StringVar(&req.Role, "role", "", "project role (viewer, member, owner) or cluster role (operator, admin) (default: none)")
	c.Flags().StringVar(&req.Mail, "mail", "", "email `address`")
	linkTTLFlag(c, &ttl)
	_ = c.RegisterFlagCompletionFunc("role", cobra.FixedCompletions(userRoles(), cobra.ShellCompDirectiveNoFileComp))
	return c
}

func userRoles() []string { return []string{"viewer", "member", "owner", "operator", "admin"} }

func (a iamCommands) showInvited(u client.InvitedUser) error {
	return a.Print(u, func(w io.Writer) {
		command.Row(w, u.Link)
		_, _ = fmt.Fprintf(a.Err, "Send this link only to %s. It opens a page to choose a password, works once, and expires %s.\n", u.Name, command.In(u.LinkExpiresAt))
	})
}

func (a iamCommands) userList() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List users and their roles",
		Example: "  cloister user ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListUsers(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(all, func(w io.Writer) {
				command.Row(w, "NAME", "CLUSTER", "PROJECTS", "MAIL", "PASSWORD", "CREATED")
				for _, u := range all {
					command.Row(w, u.Name, command.OrDash(u.Role), command.Pairs(u.Projects), command.OrDash(u.Mail), passwordOf(&u), command.Ago(u.CreatedAt))
				}
			})
		},
	}
}

func (a iamCommands) userShow() *cobra.Command {
	return &cobra.Command{
		Use:               "show USER",
		Short:             "Show a user with all roles",
		Example:           "  cloister user show ada",
		Args:              command.Exactly(1, "one user"),
		ValidArgsFunction: a.Complete(1, userNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			u, err := cn.API.GetUser(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(u, func(w io.Writer) { printUser(w, u) })
		},
	}
}

// passwordOf describes how a user can sign in.
func passwordOf(u *client.User) string {
	switch {
	case u.Password:
		return "set"
	case u.Provider:
		return "SSO"
	}
	return "not set"
}

func printUser(w io.Writer, u client.User) {
	command.Row(w, "name", u.Name)
	command.Row(w, "mail", command.OrDash(u.Mail))
	command.Row(w, "password", passwordOf(&u))
	command.Row(w, "created", command.Ago(u.CreatedAt))
	command.Row(w, "in the cluster", command.OrDash(u.Role))
	roleRows(w, u.Projects, u.Grants)
	quotaRows(w, u.Quota, u.Use, false)
}

func roleRows(w io.Writer, roles map[string]string, grants map[string][]string) {
	for _, p := range command.SortedKeys(roles) {
		command.Row(w, "in "+p, strings.Join(append([]string{roles[p]}, grants[p]...), ", "))
	}
}

func (a iamCommands) userQuota() *cobra.Command {
	return quotaCommand(&cobra.Command{
		Use:   "quota USER",
		Short: "Show or set a user's quota across all projects",
		Long: "Show or set a user's quota across all projects.\n\n" +
			"Without flags, this shows the current limits. Limits that you omit are unchanged, and 0 removes a\n" +
			"limit. Running sandboxes are not affected, even if they exceed a new limit.",
		Example:           "  cloister user quota ada --sandboxes 5 --memory 4GiB",
		Args:              command.Exactly(1, "one user"),
		ValidArgsFunction: a.Complete(1, userNames),
	}, func(c *cobra.Command, name string, req client.QuotaUpdate) error {
		cn, err := a.Target.Connect()
		if err != nil {
			return err
		}
		var u client.User
		if req == (client.QuotaUpdate{}) {
			u, err = cn.API.GetUser(c.Context(), name)
		} else {
			u, err = cn.API.UpdateUser(c.Context(), name, client.UpdateUserRequest{Quota: req})
		}
		if err != nil {
			return cn.Check(err)
		}
		return a.Print(u, func(w io.Writer) { quotaRows(w, u.Quota, u.Use, false) })
	})
}

func (a iamCommands) userRole() *cobra.Command {
	cluster, yes := false, false
	c := &cobra.Command{
		Use:   "role USER ROLE",
		Short: "Set or remove a user's role in a project or the cluster",
		Long: "Set or remove a user's role in a project or the cluster.\n\n" +
			"The new role replaces the current one. It applies from the next request, including to all of the\n" +
			"user's keys. The role `none` removes the project role, or with --cluster the cluster role.\n\n" +
			"Demoting the last owner or administrator needs confirmation, or --yes.",
		Example: "  cloister user role ada owner --project course\n  cloister user role ada none --project course\n  cloister user role grace operator\n  cloister user role grace none --cluster",
		Args:    command.Exactly(2, "a user and a role: viewer, member, owner, operator, admin or none"),
		ValidArgsFunction: func(c *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 1 {
				return append(userRoles(), noRole), cobra.ShellCompDirectiveNoFileComp
			}
			return a.Complete(1, userNames)(c, args, typed)
		},
		RunE: func(c *cobra.Command, args []string) error {
			role := strings.ToLower(args[1])
			if err := a.checkRole(role); err != nil {
				return err
			}
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			inCluster := cluster || ofCluster(role)
			if role == noRole {
				role = ""
			}
			u, err := confirmIfLast(c.Context(), a, yes, func(confirmed bool) (client.User, error) {
				req := client.SetRoleRequest{Role: role, Last: &confirmed}
				if inCluster {
					return cn.API.SetClusterRole(c.Context(), args[0], req)
				}
				return cn.API.SetUserRole(c.Context(), args[0], req)
			})
			if err != nil {
				return cn.Check(err)
			}
			if role == "" && !cluster && u.Role != "" {
				_, _ = fmt.Fprintf(a.Err, "%s still has the cluster role %s: use --cluster to remove it\n", u.Name, u.Role)
			}
			return a.Print(u, func(w io.Writer) { printUser(w, u) })
		},
	}
	c.Flags().BoolVar(&cluster, "cluster", false, "with none: remove the cluster role")
	c.Flags().BoolVarP(&yes, "yes", "y", false, command.RequiredYes+" for the last owner or administrator")
	return c
}

func ofCluster(role string) bool { return role == "operator" || role == "admin" }

// checkRole rejects a cluster role combined with --project, because the user probably means owner.
func (a iamCommands) checkRole(role string) error {
	if role = strings.ToLower(role); ofCluster(role) && a.Target.Flagged("project") {
		return &command.UsageError{Err: fmt.Errorf("%s is a cluster role and cannot be combined with --project; the highest project role is owner", role)}
	}
	return nil
}

// linkTTLFlag adds the --ttl flag for invitation links.
func linkTTLFlag(c *cobra.Command, ttl *time.Duration) {
	config.DurationVar(c.Flags(), ttl, "ttl", time.Hour, "lifetime of the link, from 1m to 30d")
}

// checkLinkTTL applies the server's limits on --ttl before any user is created.
func checkLinkTTL(ttl time.Duration) error {
	if ttl < time.Minute || ttl > 30*24*time.Hour {
		return &command.UsageError{Err: fmt.Errorf("--ttl %s: must be 1m to 30d", ttl)}
	}
	return nil
}

// seconds rounds up, because 0 selects the server's default.
func seconds(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }

func (a iamCommands) userInvite() *cobra.Command {
	ttl := time.Duration(0)
	c := &cobra.Command{
		Use:   "invite USER...",
		Short: "Print a new link for a user to choose a password",
		Long: "Print a new link for a user to choose a password.\n\n" +
			"Earlier links stop working. The old password stays valid until the user chooses a new one.",
		Example: "  cloister user invite ada\n" +
			"  cloister user invite ada grace --ttl 2d",
		Args:              command.OneOrMore("users"),
		ValidArgsFunction: a.Complete(0, userNames),
		RunE: func(c *cobra.Command, args []string) error {
			if err := checkLinkTTL(ttl); err != nil {
				return err
			}
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			created, errs := []invited{}, []error(nil)
			for _, name := range args {
				u, err := cn.API.InviteUser(c.Context(), name, ttl)
				if err != nil {
					errs = append(errs, cn.Check(err))
					continue
				}
				created = append(created, invited{InvitedUser: u})
			}
			if len(args) == 1 && len(created) == 1 {
				return a.showInvited(created[0].InvitedUser)
			}
			if len(created) > 0 {
				errs = append(errs, a.printRoster(created))
			}
			return errors.Join(errs...)
		},
	}
	linkTTLFlag(c, &ttl)
	return c
}

func userNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListUsers(ctx)
	out := make([]string, 0, len(all))
	for _, u := range all {
		out = append(out, strings.TrimSuffix(u.Name+"\t"+clientconn.Printable(u.Mail), "\t"))
	}
	return out, err
}
