package checkpoint

import "slices"

// maxAncestors covers four generations, each with a checkpoint and its sandbox.
const maxAncestors = 8

// Lineage returns the saved sandbox, if there is one, and its ancestors. Checkpoints with a common entry are relatives.
func (m *Manifest) Lineage() []string {
	ancestors := m.Ancestors[:min(len(m.Ancestors), maxAncestors)]
	if m.SandboxID == "" {
		return ancestors
	}
	return append([]string{string(m.SandboxID)}, ancestors...)
}

// AncestorsOfClone returns the ancestors of a sandbox that starts from the checkpoint. It has none if it inherits no data.
func (m *Manifest) AncestorsOfClone() []string {
	if m.largestChunked() == "" && len(m.SharedBytes) == 0 {
		return nil
	}
	all := append([]string{m.ID}, m.Lineage()...)
	return all[:min(len(all), maxAncestors)]
}

// largestChunked returns the file with the pages, or "" if it is too small for chunks.
func (m *Manifest) largestChunked() (file string) {
	for name, size := range m.Files {
		if m.IsChunked(name) && size > m.Files[file] {
			file = name
		}
	}
	return file
}

// unrelated is the distance between checkpoints without a common ancestor.
const unrelated = 2 * (maxAncestors + 1)

// distance orders other checkpoints by the nearest common ancestor. An ancestor precedes its descendants.
func (m *Manifest) distance(other *Manifest) int {
	for i, id := range m.Lineage() {
		switch {
		case id == other.ID || id == string(other.SandboxID):
			return 2 * i
		case slices.Contains(other.Ancestors, id):
			return 2*i + 1
		}
	}
	return unrelated
}

// nearest returns the newest of the nearest checkpoints that suit, or the zero manifest. It considers those of the same project and
// image, and the one that the sandbox started from.
func (s *Store) nearest(to *Manifest, suits func(*Manifest) bool) (best Manifest) {
	least := unrelated + 1
	for _, m := range s.List() {
		if m.Project != to.Project && slices.Index(to.Ancestors, m.ID) != 0 || m.ImageDigest != to.ImageDigest || !suits(&m) {
			continue
		}
		if d := to.distance(&m); d < least || d == least && m.CreatedAt.After(best.CreatedAt) {
			best, least = m, d
		}
	}
	return best
}
