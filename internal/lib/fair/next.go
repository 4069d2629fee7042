package fair

import "cmp"

// Load decides the rank of a waiting job. Its fields are compared in order.
type Load struct {
	// Urgent jobs come first.
	Urgent bool
	// Running counts the running jobs with the same key, and GroupRunning those of the key's group. Fewer come first.
	Running, GroupRunning int
	// Turn is higher for a key that was served more recently. Lower ones come first.
	Turn int
}

func (l Load) before(other Load) bool {
	if l.Urgent != other.Urgent {
		return l.Urgent
	}
	return cmp.Or(l.Running-other.Running, l.GroupRunning-other.GroupRunning, l.Turn-other.Turn) < 0
}

// Next returns the index of the job that gets a free slot, or -1 if no job is eligible. Of equal jobs it returns the first.
func Next[T any](jobs []T, loadOf func(*T) (l Load, eligible bool)) int {
	next, least := -1, Load{}
	for i := range jobs {
		if l, eligible := loadOf(&jobs[i]); eligible && (next < 0 || l.before(least)) {
			next, least = i, l
		}
	}
	return next
}
