package iam

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (a webhookCommands) webhookCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:     "webhook",
		Short:   "Manage webhooks for a project's events",
		Example: "  cloister webhook create https://example.org/hook --event created,killed --project course",
	}, a.create(), a.list(), a.show(), a.test(), a.deliveries(), a.redeliver(), a.enable(true), a.enable(false), a.remove())
}

func (a webhookCommands) create() *cobra.Command {
	var events []string
	c := &cobra.Command{
		Use:   "create URL",
		Short: "Create a webhook and print its signing secret",
		Long: "Create a webhook that sends future events to a URL. Its signing secret is shown only once.\n\n" +
			"Each event is a POST request with the JSON of `cloister events -o json`, and the headers webhook-id,\n" +
			"webhook-timestamp and webhook-signature from standardwebhooks.com. A 2xx response acknowledges the\n" +
			"event.",
		Example: "  cloister webhook create https://example.org/hook --event created,killed",
		Args:    command.Exactly(1, "a URL such as https://example.org/hook"),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			h, err := cn.API.CreateWebhook(c.Context(), client.CreateWebhookRequest{URL: args[0], Events: events})
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(h, func(w io.Writer) {
				command.Row(w, "webhook", h.ID)
				command.Row(w, "secret", h.Secret)
				_, _ = fmt.Fprintf(a.Err, "Save the secret for the receiver now: it is shown only once. To send a test event, run `cloister webhook test %s --project %s`.\n", h.ID, h.Project)
			})
		},
	}
	config.ListVar(c.Flags(), &events, "event", "", "event `types` to send (default: all)")
	return c
}

func (a webhookCommands) list() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List webhooks and their last delivery",
		Example: "  cloister webhook ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListWebhooks(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(all, func(w io.Writer) {
				command.ProjectRows(w, []string{"ID", "URL", "EVENTS", "ENABLED", "LAST"}, all, func(h client.Webhook) string { return h.Project }, func(h client.Webhook) []string {
					return []string{h.ID, h.URL, cmp.Or(strings.Join(h.Events, ","), "all"), yesNo(h.Enabled), lastOf(h)}
				})
			})
		},
	}
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func lastOf(h client.Webhook) string {
	if h.LastDelivery == nil {
		return "-"
	}
	d := h.LastDelivery
	text := d.State + " " + command.Ago(d.Time)
	if d.State == "delivered" {
		return text
	}
	if d.Status != 0 {
		text += fmt.Sprintf(", status %d", d.Status)
	}
	text = fmt.Sprintf("%s, attempt %d", text, d.Tries)
	if d.State == "waiting" && h.Enabled {
		text += ", " + nextOf(d)
	}
	return text
}

// nextOf formats the next retry of a delivery, and the attempts left.
func nextOf(d *client.WebhookDelivery) string {
	if d.TriesLeft == 0 {
		return "next " + command.In(d.NextTime) + ", retried while the event is stored"
	}
	return fmt.Sprintf("next %s, %d left", command.In(d.NextTime), d.TriesLeft)
}

// on completes a command that takes one webhook ID.
func (a webhookCommands) on(c *cobra.Command, do func(context.Context, *client.Client, string) error) *cobra.Command {
	c.Args, c.ValidArgsFunction = command.Exactly(1, "one webhook ID"), a.Complete(1, webhookIDs)
	c.RunE = func(c *cobra.Command, args []string) error {
		cn, err := a.Target.Connect()
		if err != nil {
			return err
		}
		return cn.Check(do(c.Context(), cn.API, args[0]))
	}
	return c
}

func webhookIDs(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListWebhooks(ctx)
	out := make([]string, 0, len(all))
	for _, h := range all {
		out = append(out, h.ID+"\t"+clientconn.Printable(h.URL))
	}
	return out, err
}

func (a webhookCommands) show() *cobra.Command {
	return a.on(&cobra.Command{
		Use:     "show WEBHOOK",
		Short:   "Show a webhook",
		Example: "  cloister webhook show WEBHOOK_ID",
	}, func(ctx context.Context, api *client.Client, id string) error {
		h, err := api.GetWebhook(ctx, id)
		if err != nil {
			return err
		}
		return a.printOne(h)
	})
}

func (a webhookCommands) printOne(h client.Webhook) error {
	return a.Print(h, func(w io.Writer) {
		command.Row(w, "webhook", h.ID)
		command.Row(w, "project", h.Project)
		command.Row(w, "url", h.URL)
		command.Row(w, "events", cmp.Or(strings.Join(h.Events, ", "), "all"))
		command.Row(w, "enabled", yesNo(h.Enabled))
		command.Row(w, "created", command.Ago(h.CreatedAt))
		command.Row(w, "last", lastOf(h))
	})
}

func (a webhookCommands) test() *cobra.Command {
	return a.on(&cobra.Command{
		Use:     "test WEBHOOK",
		Short:   "Send a test event and show the result",
		Example: "  cloister webhook test WEBHOOK_ID",
	}, func(ctx context.Context, api *client.Client, id string) error {
		d, err := api.TestWebhook(ctx, id)
		if err != nil {
			return err
		}
		return a.showAttempt(d)
	})
}

func (a webhookCommands) deliveries() *cobra.Command {
	return a.on(&cobra.Command{
		Use:     "deliveries WEBHOOK",
		Short:   "List recent deliveries and their responses",
		Example: "  cloister webhook deliveries WEBHOOK_ID",
	}, func(ctx context.Context, api *client.Client, id string) error {
		all, err := api.ListWebhookDeliveries(ctx, id)
		if err != nil {
			return err
		}
		return a.Print(all, func(w io.Writer) { deliveryRows(w, all) })
	})
}

func (a webhookCommands) redeliver() *cobra.Command {
	return &cobra.Command{
		Use:     "redeliver WEBHOOK EVENT",
		Short:   "Send an event again and show the result",
		Example: "  cloister webhook redeliver WEBHOOK_ID EVENT_ID",
		Args:    command.Exactly(2, "a webhook ID and an event ID from `webhook deliveries`"),
		ValidArgsFunction: func(c *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
			if len(args) != 1 {
				return a.Complete(1, webhookIDs)(c, args, typed)
			}
			return a.Suggest(c.Context(), typed, func(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
				all, err := cn.API.ListWebhookDeliveries(ctx, args[0])
				out := make([]string, 0, len(all))
				for _, d := range all {
					out = append(out, d.ID+"\t"+d.Type+", "+d.State)
				}
				return out, err
			}), cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			d, err := cn.API.RedeliverWebhook(c.Context(), args[0], args[1])
			if err != nil {
				return cn.Check(err)
			}
			return a.showAttempt(d)
		},
	}
}

// showAttempt prints a single delivery attempt, and returns an error if it failed.
func (a webhookCommands) showAttempt(d client.WebhookDelivery) error {
	if err := a.Print(d, func(w io.Writer) { deliveryRows(w, []client.WebhookDelivery{d}) }); err != nil {
		return err
	}
	if d.State != "delivered" {
		return command.ErrFindings
	}
	return nil
}

func deliveryRows(w io.Writer, all []client.WebhookDelivery) {
	command.Row(w, "EVENT", "TYPE", "SANDBOX", "STATE", "ATTEMPTS", "SENT", "DURATION", "STATUS", "RESPONSE")
	for _, d := range all {
		status := "-"
		if d.Status != 0 {
			status = strconv.Itoa(d.Status)
		}
		command.Row(w, d.ID, d.Type, command.OrDash(d.SandboxID), d.State, strconv.Itoa(d.Tries), command.Ago(d.Time), fmt.Sprintf("%dms", d.TookMS), status, command.OrDash(d.Answer))
	}
}

func (a webhookCommands) enable(on bool) *cobra.Command {
	c := &cobra.Command{
		Use:     "enable WEBHOOK",
		Short:   "Enable a webhook and resume its deliveries",
		Example: "  cloister webhook enable WEBHOOK_ID",
	}
	if !on {
		c = &cobra.Command{
			Use:     "disable WEBHOOK",
			Short:   "Disable a webhook",
			Long:    "Disable a webhook. Its events are queued for as long as the server stores them.",
			Example: "  cloister webhook disable WEBHOOK_ID",
		}
	}
	return a.on(c, func(ctx context.Context, api *client.Client, id string) error {
		h, err := api.UpdateWebhook(ctx, id, client.UpdateWebhookRequest{Enabled: &on})
		if err != nil {
			return err
		}
		return a.printOne(h)
	})
}

func (a webhookCommands) remove() *cobra.Command {
	return a.on(&cobra.Command{
		Use:     "rm WEBHOOK",
		Aliases: []string{"delete"},
		Short:   "Delete a webhook",
		Example: "  cloister webhook rm WEBHOOK_ID",
	}, func(ctx context.Context, api *client.Client, id string) error {
		if err := api.DeleteWebhook(ctx, id); err != nil {
			return err
		}
		return a.Print(map[string]string{"removed": id}, func(w io.Writer) { command.Row(w, "webhook "+id, "removed") })
	})
}
