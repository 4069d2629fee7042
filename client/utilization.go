package client

import (
	"context"
	"net/url"
	"time"
)

// UtilizationSample is the measured resource use of hosts at one time.
type UtilizationSample struct {
	Time time.Time `json:"time"`
	// Total is the physical capacity, without overcommit.
	Total Resources `json:"total"`
	Used  Resources `json:"used"`
	// Contention is the highest Node.Contention, or nil if no node reports one.
	Contention *float64 `json:"contention,omitempty"`
}

// GetUtilization returns the last hour of a node's resource use, oldest first. An empty node selects the sum of all reachable nodes.
func (c *Client) GetUtilization(ctx context.Context, node string) ([]UtilizationSample, error) {
	return get[[]UtilizationSample](ctx, c, withQuery("/v1/utilization", url.Values{"node": {node}}))
}
