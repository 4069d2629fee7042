package scheduler

import (
	"cmp"
	"hash/fnv"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// maxExplained limits the rejections that a decision explains. Decision.Refused counts all of them.
const maxExplained = 32

// Decision is the result of scheduling, with its reasons.
type Decision struct {
	// Candidates are the nodes to try, best first.
	Candidates []types.NodeID
	// Verdicts explain the visited nodes: the candidates in order, then at most 32 rejected ones.
	Verdicts []Verdict
	// Rejected counts the visited nodes that cannot accept the request.
	Rejected int
	// TooLarge means that the request exceeds the total capacity of every visited node, or needs GPUs that it lacks.
	TooLarge bool
	// Next is the RoundRobin position for the next request.
	Next int
}

// Place picks a random sample of the nodes that fit the request, and sorts it by score. It stops once the sample is full, so its cost does
// not grow with the cluster. If too few nodes fit, it visits all of them, so an empty result means that no node in the snapshot fits.
//
// Nodes with GPUs that the request does not need follow the others. Nodes that fail a host check come last. Nodes with too many recent failures are candidates only if there are no others.
func Place(s Snapshot, r Request) Decision {
	s.Policy.Strategy = cmp.Or(r.Strategy, s.Policy.Strategy)
	policy := rules{s.Policy.WithDefaults()}
	policy.Sample = max(policy.Sample, r.Sample)
	c := collector{policy: &policy, keep: maxExplained, fits: make([]Verdict, 0, min(policy.Sample, len(s.Nodes)))}
	steps, skip := newWalk(len(s.Nodes), &policy.Policy, &r), -1
	if policy.Strategy == Sticky && r.Previous > 0 && r.Previous <= len(s.Nodes) {
		skip = r.Previous - 1
		c.add(policy.evaluate(&s.Nodes[skip], &r))
	}
	next := r.Start
	for range s.Nodes {
		i := steps.next()
		if i == skip {
			continue
		}
		best := c.bestTier()
		if c.add(policy.evaluate(&s.Nodes[i], &r)); c.bestTier() < best {
			next = i + 1
		}
		if len(c.fits) == policy.Sample {
			c.addHolders(s.Nodes, &r)
			break
		}
	}
	d := c.decide(&r)
	d.Next = next
	return d
}

// Accepts reports whether a node can be a candidate for a request.
func Accepts(n *Node, p Policy, r *Request) bool {
	policy := rules{p.WithDefaults()}
	why := policy.evaluate(n, r).Rejection
	return why == Accepted || why == Failing
}

// collector groups verdicts into accepted, impaired, failing and rejected nodes.
type collector struct {
	policy *rules
	// keep limits the rejections that are explained.
	keep     int
	fits     []Verdict
	withGPUs []Verdict
	impaired []Verdict
	broken   []Verdict
	refused  []Verdict
	refusals int
	tooLarge int
}

// bestTier returns the position of the first group of candidates that is not empty.
func (c *collector) bestTier() int {
	return slices.IndexFunc([]int{len(c.fits), len(c.withGPUs), len(c.impaired), 1}, func(n int) bool { return n > 0 })
}

func (c *collector) add(v Verdict) {
	if v.Rejection == Accepted {
		tier := &c.fits
		if v.Problem != "" {
			tier = &c.impaired
		} else if v.sparesGPUs() {
			tier = &c.withGPUs
		}
		if tier == &c.fits || len(*tier) < c.policy.Sample {
			*tier = append(*tier, v)
		}
		return
	}
	c.refusals++
	if v.Rejection == TooLarge || v.Rejection == NoGPU {
		c.tooLarge++
	}
	if v.Rejection == Failing && len(c.broken) < c.policy.Sample {
		c.broken = append(c.broken, v)
		return
	}
	if len(c.refused) < c.keep {
		c.refused = append(c.refused, v)
	}
}

// addHolders adds the nodes with the image that a full sample has missed.
func (c *collector) addHolders(nodes []Node, r *Request) {
	if c.policy.Strategy.ordered() {
		return
	}
	for _, i := range r.Holders {
		v := c.policy.evaluate(&nodes[i], r)
		if v.Rejection == Accepted && v.Problem == "" && !v.sparesGPUs() && !slices.ContainsFunc(c.fits, func(other Verdict) bool { return other.Node == v.Node }) {
			c.fits = append(c.fits, v)
		}
	}
}

func (c *collector) decide(r *Request) Decision {
	fits, last := append(append(c.rank(c.fits, r), c.rank(c.withGPUs, r)...), c.rank(c.impaired, r)...), c.broken
	if len(fits) == 0 { // a failing node is better than none
		fits, last = c.rank(c.broken, r), nil
		c.refusals -= len(fits)
		for i := range fits {
			fits[i].Rejection = Accepted
		}
	}
	d := Decision{Rejected: c.refusals, TooLarge: len(fits) == 0 && c.refusals > 0 && c.tooLarge == c.refusals}
	d.Candidates = make([]types.NodeID, len(fits))
	for i := range fits {
		d.Candidates[i] = fits[i].Node
	}
	room := max(0, c.keep-len(last))
	d.Verdicts = append(append(fits, last...), c.refused[:min(room, len(c.refused))]...)
	return d
}

// rank sorts candidates, best first, and returns them.
func (c *collector) rank(fits []Verdict, r *Request) []Verdict {
	if c.policy.Strategy.ordered() {
		for i := range fits {
			fits[i].Score = 1 - float64(i)/float64(len(fits))
		}
		return fits
	}
	if c.policy.Strategy == Spread {
		c.policy.penalizeOverload(fits)
	}
	// The sample's own order is random, and a stable sort keeps it among equals.
	slices.SortStableFunc(fits, func(a, b Verdict) int { return cmp.Compare(b.Score, a.Score) })
	c.policy.draw(fits, r.Random)
	return fits
}

// draw moves one of the best candidates to the front; the others keep their order.
func (p *rules) draw(fits []Verdict, random Source) {
	n := min(p.PrioritySelectNum, len(fits))
	if n < 2 || random == nil {
		return
	}
	i := int(random.Uint64() % uint64(n)) //nolint:gosec // below n, which is an int
	if p.LeastSelectName == Weighted {
		i = drawWeighted(fits[:n], random)
	}
	chosen := fits[i]
	copy(fits[1:i+1], fits[:i])
	fits[0] = chosen
}

func drawWeighted(fits []Verdict, random Source) int {
	sum := 0.0
	for i := range fits {
		sum += fits[i].Score
	}
	const mantissa = 53
	at := float64(random.Uint64()>>(64-mantissa)) / (1 << mantissa) * sum
	for i := range fits {
		if at -= fits[i].Score; at < 0 {
			return i
		}
	}
	return 0
}

// walk visits each of n positions once, without allocating. It uses a random start and a random step that is coprime to n, which is random
// enough to balance load.
type walk struct{ n, at, step int }

// newWalk starts a walk at a random position, at one derived from the sticky key, or at the round-robin position.
func newWalk(n int, p *Policy, r *Request) walk {
	w := walk{n: n, at: n - 1, step: 1}
	switch {
	case n < 2:
	case p.Strategy == RoundRobin:
		w.at = (max(0, r.Start) + n - 1) % n
	case p.Strategy == Sticky && r.Key != "":
		h := fnv.New64a()
		_, _ = h.Write([]byte(r.Key)) // never fails
		sum := h.Sum64()
		w.jump(sum, mix(sum))
	case r.Random != nil:
		w.jump(r.Random.Uint64(), r.Random.Uint64())
	}
	return w
}

// mix derives a second number from a hash. It is the finalizer of SplitMix64 (Steele, Lea, Flood 2014).
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

func (w *walk) jump(start, length uint64) {
	size := uint64(w.n)               //nolint:gosec // a number of nodes
	w.at = int(start % size)          //nolint:gosec // below n, which is an int
	w.step = 1 + int(length%(size-1)) //nolint:gosec // below n, which is an int
	for commonFactor(w.step, w.n) != 1 {
		w.step = w.step%(w.n-1) + 1
	}
}

func (w *walk) next() int {
	w.at = (w.at + w.step) % w.n
	return w.at
}

func commonFactor(a, b int) int {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}
