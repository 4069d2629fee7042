package templates

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// footprint is what one template or snapshot occupies. The zero value is that of none.
type footprint struct {
	images          []imageRef
	checkpointBytes int64
	kind            cluster.ObjectKind
	recordBytes     int
	// unfinished counts the builds that are waiting or running.
	unfinished int
}

// imageRef is the image of a build. It has no size in a snapshot, which uses the image of a template.
type imageRef struct {
	digest string
	bytes  int64
	parts  map[string]int64
}

func footprintOf(t *types.Template) footprint {
	f := footprint{kind: cluster.KindTemplates}
	if t.Kind == types.TemplateSnapshot {
		f.kind = cluster.KindSnapshots
	}
	if belongsToCluster(t) {
		return f
	}
	record, _ := json.Marshal(t) // the store rejects a template that cannot be encoded
	f.recordBytes = len(record)
	for _, b := range t.Builds {
		f.images = append(f.images, imageRef{b.ImageDigest, b.ImageBytes, b.Parts})
		f.checkpointBytes += b.CheckpointBytes
		if !ended(b) {
			f.unfinished++
		}
	}
	return f
}

// partsOf returns Build.Parts. Only the largest layers are named, so that the record stays small.
func partsOf(w *agentv1.GetBuildResponse) map[string]int64 {
	const maxParts, minPart, metadataShare, idLen = 12, 1 << 20, 100, 32
	if len(w.GetLayers()) == 0 {
		return nil
	}
	id := func(digest string) string { return digest[max(0, len(digest)-idLen):] }
	parts, own, rest := map[string]int64{}, id(w.GetImageDigest()), w.GetImageBytes()
	for i, l := range slices.SortedStableFunc(slices.Values(w.GetLayers()), func(a, b *agentv1.ImageLayer) int { return cmp.Compare(b.GetBytes(), a.GetBytes()) }) {
		if rest -= l.GetBytes(); i < maxParts && l.GetBytes() >= minPart {
			parts[id(l.GetDigest())] = l.GetBytes()
		} else {
			parts[own] += l.GetBytes()
		}
	}
	parts[own] += max(rest, w.GetImageBytes()/metadataShare)
	return parts
}

// usage is what the templates and snapshots of one project occupy. The cost of a change does not depend on their number.
type usage struct {
	templates map[types.TemplateID]footprint
	counts    map[cluster.ObjectKind]int
	// images has the project's images by digest. An image outlives its template while a snapshot or a sandbox uses it.
	images map[string]countedImage
	// parts has the number of images that contain each part.
	parts map[part]int
	// retained has those of the images whose size no template records, and stored has them as they are in the store.
	retained, stored map[string]int64

	imageBytes, partBytes, checkpointBytes int64
	// charged is what is counted in the quota.
	charged int64
	// recordBytes is the size of the records in the store.
	recordBytes int
}

// countedImage has the number of builds that use an image, and of those among them that record its size.
type countedImage struct {
	imageRef
	refs, sized int
}

type part struct {
	id    string
	bytes int64
}

func newUsage() *usage {
	return &usage{
		templates: map[types.TemplateID]footprint{}, counts: map[cluster.ObjectKind]int{}, images: map[string]countedImage{},
		parts: map[part]int{}, retained: map[string]int64{},
	}
}

// diskBytes is never more than the images' sizes. Their layers can be larger, because they include deleted files.
func (u *usage) diskBytes() int64 { return u.checkpointBytes + min(u.imageBytes, u.partBytes) }

// replace sets the footprint of a template, and returns the previous one.
func (u *usage) replace(id types.TemplateID, f footprint) footprint {
	old := u.templates[id]
	if u.templates[id] = f; f.kind == "" {
		delete(u.templates, id)
	}
	u.add(f, 1)
	u.add(old, -1)
	return old
}

func (u *usage) add(f footprint, n int) {
	u.counts[f.kind] += n
	u.recordBytes += n * f.recordBytes
	u.checkpointBytes += int64(n) * f.checkpointBytes
	for _, im := range f.images {
		u.refer(im, n)
	}
}

// refer adds n references to an image. An image with a size counts until drop is called.
func (u *usage) refer(ref imageRef, n int) {
	im := u.images[ref.digest]
	if im.refs += n; ref.bytes > 0 {
		if im.sized += n; im.bytes == 0 {
			im.imageRef = ref
			u.charge(ref, 1)
		}
	}
	if u.images[ref.digest] = im; im.refs == 0 && im.bytes == 0 {
		delete(u.images, ref.digest)
	}
	if delete(u.retained, ref.digest); im.sized == 0 && im.bytes > 0 {
		u.retained[ref.digest] = im.bytes
	}
}

// drop stops counting an image whose size no template records.
func (u *usage) drop(digest string) imageRef {
	im := u.images[digest]
	if im.bytes > 0 {
		u.charge(im.imageRef, -1)
	}
	u.images[digest] = countedImage{refs: im.refs}
	u.refer(imageRef{digest: digest}, 0)
	return im.imageRef
}

// charge adds an image to the sums, or with n = -1 subtracts it.
func (u *usage) charge(im imageRef, n int) {
	if u.imageBytes += int64(n) * im.bytes; len(im.parts) == 0 {
		u.partBytes += int64(n) * im.bytes
	}
	for id, size := range im.parts {
		p := part{id, size}
		if u.parts[p] == 0 {
			u.partBytes += size
		}
		if u.parts[p] += n; u.parts[p] == 0 {
			u.partBytes -= size
			delete(u.parts, p)
		}
	}
}
