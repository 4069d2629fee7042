package mounttable

import (
	"slices"
	"testing"

	"github.com/moby/sys/mountinfo"
)

func TestVisible(t *testing.T) {
	var got []int
	for _, m := range visible([]*mountinfo.Info{
		{ID: 1, Parent: 1, Mountpoint: "/"},
		{ID: 2, Parent: 1, Mountpoint: "/data/node"},
		{ID: 3, Parent: 2, Mountpoint: "/data/node/volume"},
		{ID: 4, Parent: 1, Mountpoint: "/data"}, // covers 2, and with it 3
		{ID: 5, Parent: 4, Mountpoint: "/data/node"},
		{ID: 6, Parent: 1, Mountpoint: "/database/disk"},
		{ID: 7, Parent: 6, Mountpoint: "/database/disk/log"},
		{ID: 8, Parent: 6, Mountpoint: "/database/disk"}, // is stacked on 6, and covers 7
		{ID: 9, Parent: 1, Mountpoint: "/"},
	}) {
		got = append(got, m.ID)
	}
	if want := []int{1, 4, 5, 6, 8, 9}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
