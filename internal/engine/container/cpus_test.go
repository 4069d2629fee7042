package container

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestBusyGuestsGetTheirOwnCPUs simulates hosts with many idle guests, and with busy ones that fit exactly.
func TestBusyGuestsGetTheirOwnCPUs(t *testing.T) {
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 0))
		c, free := newCPUAssignments([]int{0, 1, 2, 3, 4, 5, 6, 7, 10, 11, 12, 13}), 12
		var busy []types.SandboxID
		for i := range 100 {
			id, count := types.SandboxID(strconv.Itoa(i)), 1+rng.IntN(3)
			c.assign(id, count)
			if count <= free && rng.IntN(8) == 0 {
				busy, free = append(busy, id), free-count
			}
		}
		sharers := map[int]int{}
		measure := func() map[types.SandboxID]float64 {
			clear(sharers)
			for _, id := range busy {
				for _, cpu := range c.guests[id].cpus {
					sharers[cpu]++
				}
			}
			used := map[types.SandboxID]float64{}
			for _, id := range busy {
				for _, cpu := range c.guests[id].cpus {
					used[id] += 1 / float64(sharers[cpu])
				}
			}
			return used
		}
		for range 3 {
			c.rebalance(measure())
		}
		if moves := c.rebalance(measure()); len(moves) > 0 || slices.ContainsFunc(c.all, func(cpu int) bool { return sharers[cpu] > 1 }) {
			t.Errorf("seed %d: after three rounds the CPUs have %v busy guests, and the next moves are %v", seed, sharers, moves)
		}
	}
}

func TestNewGuestsAreSpread(t *testing.T) {
	c := newCPUAssignments([]int{0, 1, 2, 3})
	got := []string{c.assign("a", 2), c.assign("b", 2), c.assign("c", 9)}
	c.release("b")
	if got = append(got, c.assign("d", 1)); !slices.Equal(got, []string{"0,1", "2,3", "0,1,2,3", "2"}) {
		t.Errorf("got the CPUs %q", got)
	}
}
