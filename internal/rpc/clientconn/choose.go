package clientconn

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"time"
)

// chooseTimeout limits the search for a ready server.
const chooseTimeout = 5 * time.Second

// SplitURLs returns the URLs of a comma-separated list.
func SplitURLs(list string) []string {
	all := strings.Split(strings.Trim(list, ", "), ",")
	for i := range all {
		all[i] = strings.TrimRight(strings.TrimSpace(all[i]), "/")
	}
	return all
}

// choose returns the server of a comma-separated list that is the first to report that it is ready. If none does, it returns the first URL.
func choose(list string, transport *http.Transport) string {
	all := SplitURLs(list)
	if len(all) == 1 {
		return all[0]
	}
	ctx, cancel := context.WithTimeout(context.Background(), chooseTimeout)
	defer cancel()
	defer transport.CloseIdleConnections()
	var (
		probes sync.WaitGroup
		first  sync.Once
	)
	chosen := all[0]
	for _, base := range all {
		probes.Go(func() {
			if isReady(ctx, transport, base) {
				first.Do(func() { chosen = base; cancel() })
			}
		})
	}
	probes.Wait()
	return chosen
}

func isReady(ctx context.Context, transport http.RoundTripper, base string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/readyz", http.NoBody)
	if err != nil {
		return false
	}
	resp, err := transport.RoundTrip(req)
	return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
}
