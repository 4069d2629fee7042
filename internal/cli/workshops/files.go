package workshops

import (
	"archive/zip"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (wc commands) handOut() *cobra.Command {
	target := ""
	c := &cobra.Command{
		Use:   "hand-out NAME FILE",
		Short: "Copy a file to every participant",
		Long: "Copy a file to the sandbox or VM of every participant, replacing a file of that name.\n\n" +
			"The server stores the file for participants who join later or reset their sandbox or VM.\n" +
			"The command fails if a participant who has joined did not receive the file.",
		Example: "  cloister workshop hand-out python task.py\n  cloister workshop hand-out python data.csv --to work/",
		Args:    command.Exactly(2, "a workshop and a file"),
		RunE: func(c *cobra.Command, args []string) error {
			f, err := os.Open(args[1])
			if err != nil {
				return &command.UsageError{Err: err}
			}
			defer func() { _ = f.Close() }() // read-only
			if info, err := f.Stat(); err == nil && info.IsDir() {
				return &command.UsageError{Err: fmt.Errorf("%s is a directory: hand out an archive of it", args[1])}
			}
			if target == "" || strings.HasSuffix(target, "/") {
				target += filepath.Base(args[1])
			}
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			stop := wc.explainWait()
			all, err := cn.API.HandOutFile(c.Context(), args[0], target, f)
			stop()
			if err != nil {
				return cn.Check(err)
			}
			return wc.printDeliveries(all)
		},
	}
	c.Flags().StringVar(&target, "to", "", "destination `path`, or a directory with a trailing slash (default: the home directory)")
	return c
}

// explainWait prints a note if a transfer takes more than a few seconds. Call stop before other output to standard error.
func (wc commands) explainWait() (stop func()) {
	printed := make(chan struct{})
	timer := time.AfterFunc(3*time.Second, func() {
		defer close(printed)
		wc.Notes("still copying: the server waits up to 10 minutes for each sandbox or VM that is booting")
	})
	return func() {
		if !timer.Stop() {
			<-printed
		}
	}
}

func (wc commands) printDeliveries(all []client.HandOutResult) error {
	err := wc.Print(all, func(w io.Writer) {
		command.Row(w, "PARTICIPANT", "NAME", "RESULT")
		for _, one := range all {
			result := cmp.Or(one.Error, "delivered")
			if one.Pending {
				result = "on joining"
			}
			command.Row(w, one.Participant, command.OrDash(one.Name), result)
		}
	})
	if err == nil && slices.ContainsFunc(all, func(one client.HandOutResult) bool { return one.Error != "" }) {
		err = errors.New("not every participant received the file")
	}
	return err
}

func (wc commands) withdraw() *cobra.Command {
	return &cobra.Command{
		Use:               "withdraw NAME PATH",
		Short:             "Stop handing out a file",
		Long:              "Stop handing out a file, or all files in a directory. Participants retain the copies that they have.",
		Example:           "  cloister workshop withdraw python work/data.csv",
		Args:              command.Exactly(2, "a workshop and a path"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			if err := cn.API.WithdrawFile(c.Context(), args[0], args[1]); err != nil {
				return cn.Check(err)
			}
			return wc.Print(map[string]string{"path": args[1]}, func(w io.Writer) { command.Row(w, args[1]) })
		},
	}
}

func (wc commands) collect() *cobra.Command {
	target, participant := "", ""
	c := &cobra.Command{
		Use:   "collect NAME PATH",
		Short: "Download a file or directory from every participant",
		Long: "Download a file or directory from every participant, as a zip archive with a folder for each.\n\n" +
			"A relative path starts at the home directory. After the deadline, each sandbox or VM runs while it\n" +
			"is read. " + client.CollectProblemsFile + " in the archive lists what is missing.",
		Example:           "  cloister workshop collect python work\n  cloister workshop collect python . --participant 3 --to ada.zip",
		Args:              command.Exactly(2, "a workshop and a path; . is the home directory"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			file := cmp.Or(target, filepath.Base(args[0])+".zip")
			stop := wc.explainWait()
			err := wc.Download(file, func(cn *clientconn.Conn) (io.ReadCloser, error) {
				return cn.API.CollectFiles(c.Context(), args[0], args[1], participant)
			})
			stop()
			if err != nil || file == "-" {
				return err
			}
			return wc.printProblems(file)
		},
	}
	c.Flags().StringVar(&target, "to", "", "`file` to create, or - for standard output (default NAME.zip)")
	c.Flags().StringVar(&participant, "participant", "", "collect only from the participant with this `number`")
	return c
}

// printProblems prints an archive's problems.
func (wc commands) printProblems(file string) error {
	archive, err := zip.OpenReader(file)
	if err != nil {
		return fmt.Errorf("read %s: %w", file, err)
	}
	problems, _ := fs.ReadFile(archive, client.CollectProblemsFile) // a complete archive has none
	for line := range strings.Lines(string(problems)) {
		wc.Notes("warning: " + strings.TrimSpace(line))
	}
	return archive.Close()
}
