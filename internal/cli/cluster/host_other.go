//go:build !linux

package cluster

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

var errNeedsHost = errors.New("this flag needs a local daemon: run the command on a host of the cluster")

func (clusterCommands) hostCommands() []*cobra.Command { return nil }

func (nodeCommands) runsRole(c *cobra.Command) *cobra.Command { return c }

func (clusterCommands) withStopReason(err error) error { return err }

func (clusterCommands) welcome(context.Context, *clientconn.Conn, client.Status) error {
	return errNeedsHost
}

func (clusterCommands) localState(context.Context) (client.LocalHost, error) {
	return client.LocalHost{}, errNeedsHost
}

func (nodeCommands) ownNode() string { return "" }
