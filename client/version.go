package client

import (
	"context"
	"fmt"
	"regexp"
)

// unsupportedVersion matches the releases before 0.6.
var unsupportedVersion = regexp.MustCompile(`^0\.[1-5]\.`)

// callRestricting is call for a request that can have restrictions, such as a key's role or outbound rules. A server ignores the fields that
// it does not know, so the first such request checks the server's version.
func (c *Client) callRestricting(ctx context.Context, method, path string, in, out any) error {
	if !c.supported.Load() {
		status, err := c.WithAccessCheck().GetStatus(ctx)
		if err != nil && !IsDenied(err) { // a key without that permission can have any other
			return err
		}
		if unsupportedVersion.MatchString(status.Version) {
			return fmt.Errorf("the server runs version %s, and this client needs 0.6 or later: upgrade the server, or use its own client", status.Version)
		}
		c.supported.Store(true)
	}
	_, err := c.call(ctx, method, path, in, out)
	return err
}
