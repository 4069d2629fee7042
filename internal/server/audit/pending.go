package audit

import "slices"

const (
	// originLen is the length of an ID's origin, which has 5 random bits per character.
	originLen = 10
	// maxMarks is the number of origins that Marks remembers. A record from an older one could be logged twice.
	maxMarks = 8
)

// ID identifies a record while several servers have it queued. It is not part of the record's line.
type ID struct {
	// Origin identifies the process that served the request. Seq counts that process's records.
	Origin string `json:"origin"`
	Seq    int64  `json:"seq"`
}

// Pending is a record that may not be in the log yet.
type Pending struct {
	ID
	Record
}

// Marks has the ID of the last logged record of each recent origin. Every queue has an origin's records in order, so all earlier ones are
// logged too.
type Marks []ID

func (m Marks) cover(id ID) bool {
	return slices.ContainsFunc(m, func(last ID) bool { return last.Origin == id.Origin && last.Seq >= id.Seq })
}

// add returns the marks after a record was logged. It reuses the memory of m.
func (m Marks) add(id ID) Marks {
	m = append(slices.DeleteFunc(m, func(last ID) bool { return last.Origin == id.Origin }), id)
	return m[max(0, len(m)-maxMarks):]
}
