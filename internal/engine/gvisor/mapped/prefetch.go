package mapped

import (
	"errors"
	"io"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/sentry/platform"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// maxPrefetched limits the bytes that each clone copies in advance.
const maxPrefetched = 32 << 20

// prefetch prepares the memory of the process that has a working set, while gVisor decodes the kernel's state on another CPU.
// The zero value has prepared nothing. After any failure, page faults do the same work.
type prefetch struct {
	running sync.WaitGroup
	// copied are the extents that are already in the sentry's memory file, and shared are the others.
	copied, shared []bases.Extent
	// host has the mappings of regions. It is nil unless they are complete.
	host    platform.AddressSpace
	regions []bases.Region
}

// Prefetch starts to copy and map the offered working set. gVisor may still be loading own, so the platform must need only its descriptor.
func Prefetch(r *Restore, on platform.Platform, own *pgalloc.MemoryFile) {
	if r.set == nil || r.offer.Copy || r.offer.WorkingSet.Pages() == nil {
		return
	}
	p := &r.prefetch
	r.set.own, p.regions = own, r.offer.WorkingSet.Regions
	p.running.Go(func() {
		small := slices.DeleteFunc(slices.Clone(r.offer.Extents), func(e bases.Extent) bool { return e.Bytes() >= minMapped })
		for i := range small {
			small[i].Base = 0 // as in the working set, so that Union merges them
		}
		copied, shared := bases.Partition(r.offer.Extents, bases.Union(append(r.offer.WorkingSet.Pages(), small...)))
		if bases.Bytes(copied) > maxPrefetched {
			return
		}
		buffer := make([]byte, 64<<10)
		for _, e := range copied {
			if r.set.files[e.Base].copyOut(e.Span, buffer) != nil {
				return
			}
		}
		p.copied, p.shared = copied, shared
		if host, err := on.NewAddressSpace(platform.AddressSpaceOptions{}); err == nil {
			if p.host = host; r.mapRegions(hostarch.AddrRange{Start: on.MinUserAddress(), End: on.MaxUserAddress()}) != nil {
				host.Release()
				p.host = nil
			}
		}
	})
}

// mapRegions maps each region from the sentry's memory file, and then its shared parts from their bases.
func (r *Restore) mapRegions(allowed hostarch.AddrRange) error {
	p, own := &r.prefetch, &baseFile{fd: r.set.own.FD()}
	for _, region := range p.regions {
		whole := flatPMA{Start: region.Address, End: region.Address + region.Bytes(), Value: pma{Off: region.Start}}
		if at, ok := addrOf(whole).ToRange(fileRange(region.Span).Length()); !ok || !allowed.IsSupersetOf(at) {
			return unix.EFAULT
		}
		err := p.host.MapFile(addrOf(whole), own, fileRange(region.Span), hostarch.ReadWrite, false)
		bases.Cut(p.shared, region.Span, func(e bases.Extent) {
			if part := partOf(whole, e.Span); e.Base != bases.None {
				err = errors.Join(err, p.host.MapFile(addrOf(part), r.set.files[e.Base], fileRange(e.Span), hostarch.Read, false))
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// owner returns the address space that has each region as a writable pma, or nil. It must precede attach, which splits them.
func (p *prefetch) owner(k *kernel.Kernel) (found *space) {
	if p.host == nil {
		return nil
	}
	eachSpace(k, func(s space) {
		missing := p.regions
		for _, q := range private.ExportPMAs(s.pmas) {
			if len(missing) > 0 && writable(&q.Value) && regionOf(q) == missing[0] {
				missing = missing[1:]
			}
		}
		if len(missing) == 0 && !*private.SpaceUnpatched.Of(s.mm) { // p.host patches system calls
			found = &s
		}
	})
	return found
}

// install gives the prepared mappings to their owner, if the guest uses exactly the expected extents of bases.
func (p *prefetch) install(owner *space, used []bases.Extent) {
	if owner != nil && slices.Equal(used, p.shared) {
		p.host, *owner.host() = *owner.host(), p.host
	}
	if p.host != nil {
		p.host.Release()
	}
}

// copyOut copies pages into the sentry's memory file. Unlike load, it causes no page faults in the sentry.
func (b *baseFile) copyOut(s bases.Span, buffer []byte) error {
	for s.Bytes() > 0 {
		n, err := unix.Pread(b.fd, buffer[:min(s.Bytes(), int64(len(buffer)))], s.Start)
		if err == nil {
			n, err = unix.Pwrite(b.set.own.FD(), buffer[:n], s.Start)
		}
		if err != nil {
			return err
		}
		if n == 0 {
			return io.ErrUnexpectedEOF
		}
		s.Start += int64(n)
	}
	return nil
}
