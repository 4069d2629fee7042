package filter

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// failedAddresses has the addresses that a sandbox could not connect to within the last maxCacheTime. The guest cannot avoid them itself,
// because the filter chooses the address. A full table is emptied.
type failedAddresses struct {
	mu sync.Mutex
	at map[netip.Addr]time.Time
}

func (f *failedAddresses) add(a netip.Addr) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.at == nil || len(f.at) >= maxCachedNames {
		f.at = make(map[netip.Addr]time.Time)
	}
	f.at[a] = time.Now()
}

// last returns the addresses with the failed ones at the end.
func (f *failedAddresses) last(addresses []netip.Addr) []netip.Addr {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, a := range addresses {
		if at, ok := f.at[a]; ok && time.Since(at) > maxCacheTime {
			delete(f.at, a)
		}
	}
	return slices.SortedStableFunc(slices.Values(addresses), func(a, b netip.Addr) int { return f.at[a].Compare(f.at[b]) })
}
