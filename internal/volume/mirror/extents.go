package mirror

// extent is a run of data or a hole.
type extent struct {
	n    int64
	hole bool
}

// maxExtents bounds the number of extents in one lookup.
const maxExtents = 512

// Extents implements nbd.Extents. It reports nothing unless the primary's own server has an in-sync
// replica. The interface requires the result to reflect every acknowledged write. Extents therefore
// checks, before and after the lookup, that the local replica has all acknowledged writes.
func (a *Attachment) Extents(off, length int64, found func(n int64, hole, zero bool) (more bool)) error {
	link := a.trustedLocalLink()
	if link == nil {
		return nil
	}
	listed := make(chan []extent, 1)
	go func() { // the lookup may block on a hung disk
		var list []extent
		err := link.session.Extents(off, length, func(n int64, hole bool) bool {
			list = append(list, extent{n, hole})
			return len(list) < maxExtents
		})
		if err != nil {
			list = nil // a later read will report the error
		}
		listed <- list
	}()
	var list []extent
	select {
	case list = <-listed:
	case <-link.Done():
	}
	if a.trustedLocalLink() != link {
		return nil
	}
	for _, e := range list {
		if !found(e.n, e.hole, e.hole) {
			break
		}
	}
	return nil
}

// trustedLocalLink returns the link to the replica on this server, or nil unless that replica
// currently has every acknowledged write.
func (a *Attachment) trustedLocalLink() *localLink {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, r := range a.runners {
		if link, isLocal := r.link.(*localLink); isLocal && a.core.Trusts(id) {
			return link
		}
	}
	return nil
}
