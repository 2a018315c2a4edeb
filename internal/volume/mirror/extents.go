package mirror

// extent is a stretch of a volume.
type extent struct {
	n    int64
	hole bool
}

// maxExtents bounds what is looked up at once.
const maxExtents = 512

// Extents implements nbd.Extents, where the holder's own server has a replica
// in sync; elsewhere nothing is known. See there for what is promised: the
// replica is trusted before and after it is asked, so that it had every
// acknowledged write in between.
func (a *Attachment) Extents(off, length int64, found func(n int64, hole, zero bool) (more bool)) error {
	link := a.nearLink()
	if link == nil {
		return nil
	}
	listed := make(chan []extent, 1)
	go func() { // it waits for the disk, which may hang
		var list []extent
		err := link.session.Extents(off, length, func(n int64, hole bool) bool {
			list = append(list, extent{n, hole})
			return len(list) < maxExtents
		})
		if err != nil {
			list = nil // whoever reads finds out what is wrong
		}
		listed <- list
	}()
	var list []extent
	select {
	case list = <-listed:
	case <-link.Done():
	}
	if a.nearLink() != link {
		return nil
	}
	for _, e := range list {
		if !found(e.n, e.hole, e.hole) {
			break
		}
	}
	return nil
}

// nearLink is the link to the replica on this server, nil if that cannot be
// trusted now.
func (a *Attachment) nearLink() *localLink {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, r := range a.runners {
		if link, near := r.link.(*localLink); near && a.core.Trusts(id) {
			return link
		}
	}
	return nil
}
